package typed

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/statemachine"
)

// touchy is a number whose encoding fails if it is negative.
type touchy int

func (n touchy) MarshalBinary() ([]byte, error) {
	if n < 0 {
		return nil, errors.New("it is negative")
	}
	return []byte{byte(n)}, nil
}

func (n *touchy) UnmarshalBinary(data []byte) error {
	*n = touchy(data[0])
	return nil
}

type stay struct {
	At     time.Time
	Number touchy
}

type guestbook struct {
	statemachine.Topics
	Last   stay
	List   []stay
	ByName map[string]stay
	Tree   branch
	Rows   Table[int, int]
}

var zoned = time.Unix(5, 0).In(time.FixedZone("", 3600))

func newGuestbook(t *testing.T) *State {
	c, err := NewCodec(reflect.ValueOf(&guestbook{}), stringType, stringType)
	require.NoError(t, err)
	require.NoError(t, c.DeclareNotAtomic())
	s, err := c.NewState()
	require.NoError(t, err)
	return s
}

func captured(t *testing.T, s *State) []byte {
	snapshot, err := s.Capture()
	require.NoError(t, err)
	var out bytes.Buffer
	n, err := snapshot.WriteTo(&out)
	require.NoError(t, errors.Join(err, snapshot.Close()))
	require.EqualValues(t, out.Len(), n)
	return out.Bytes()
}

func TestRiseReloadsTheRestOfAStateWhoseSnapshotFails(t *testing.T) {
	s := newGuestbook(t)
	d, bad := s.Modify().(*guestbook), stay{zoned, -1}
	d.Last, d.List, d.ByName = bad, append(make([]stay, 0, 9), bad, stay{zoned, 1}), map[string]stay{"ada": bad}
	d.Tree.Below = make([]branch, 2)
	d.Tree.Below[0], d.Tree.Below[1] = d.Tree, d.Tree
	s.FollowLevel(level3)

	d, bad.At = s.Read().(*guestbook), zoned.UTC()
	require.EqualValues(t, level3, s.Level())
	require.Equal(t, bad, d.Last)
	require.Equal(t, []stay{bad, {bad.At, 1}}, d.List)
	require.Equal(t, 2, cap(d.List))
	require.Equal(t, map[string]stay{"ada": bad}, d.ByName)
	require.Len(t, d.Tree.Below, 2)
	require.Contains(t, s.Inspect().Problems[0], "snapshots fail")
}

// countingStore counts the trees that it has made.
type countingStore struct {
	rows.Memory
	trees int
}

func (s *countingStore) NewTree() rows.Tree {
	s.trees++
	return s.Memory.NewTree()
}

func TestRiseKeepsTheRowsAndTheMarkedTopics(t *testing.T) {
	s, store := newGuestbook(t), new(countingStore)
	s.SetRowStore(store)
	require.NoError(t, s.UseTables(true, func() error {
		s.Modify().(*guestbook).Rows.Open().Put(reflect.ValueOf(1), reflect.ValueOf(new(2)).Elem())
		return nil
	}))
	(*topics.Set)(s.Topics()).Begin()
	s.Topics().Changed("before")
	s.FollowLevel(level3)
	s.Modify().(*guestbook).Changed("after")

	keys, _ := (*topics.Set)(s.Topics()).End()
	require.Equal(t, []topics.Key{topics.KeyOf("before"), topics.KeyOf("after")}, keys)
	require.Equal(t, 1, s.Read().(*guestbook).Rows.Open().Len())
	require.Zero(t, store.trees)
}

func TestOnlyARiseReloads(t *testing.T) {
	s := newGuestbook(t)
	s.Modify().(*guestbook).Last.At = zoned
	require.NoError(t, s.SetSchema(level3, s.items), "an import describes its filled state")
	require.NoError(t, s.SetSchema(level3, s.items))
	require.Equal(t, zoned, s.Read().(*guestbook).Last.At)

	require.NoError(t, s.SetSchema(level2, s.items))
	require.NoError(t, s.RestoreFrom(bytes.NewReader(captured(t, s))))
	restored := s.Read()
	require.NoError(t, s.SetSchema(level3, s.items))
	require.Same(t, restored, s.Read())
}

func TestRiseWithoutASchemaReloads(t *testing.T) {
	s := newState(t, reflect.ValueOf(&stay{}), stringType)
	require.NoError(t, s.SetSchema(level2, nil))
	s.Modify().(*stay).At = zoned
	require.NoError(t, s.ChangeSchema(nil))
	require.NoError(t, s.SetSchema(level3, nil))
	require.Equal(t, zoned.UTC(), s.Read().(*stay).At)
}

func TestLevelMarkKeepsItsFormat(t *testing.T) {
	s := newState(t, reflect.ValueOf(&struct{ N bool }{}), stringType)
	const fields = "\x81\xa1N\xc2"
	require.Equal(t, fields, string(captured(t, s)))
	s.FollowLevel(level3)
	const marked = "\xc1oarlock.level\x83" + fields
	require.Equal(t, marked, string(captured(t, s)))

	restore := func(snapshot string) error { return s.RestoreFrom(bytes.NewReader([]byte(snapshot))) }
	require.NoError(t, restore(fields))
	for end := range len(marked) {
		require.Error(t, restore(marked[:end]))
	}
	require.ErrorContains(t, restore("\xc1oarlock.level\x02"+fields), "damaged")
	require.ErrorContains(t, restore("\xc1oarlock.level\x04"+fields), "newer release")
	require.EqualValues(t, level2, s.Level())
	require.NoError(t, restore(marked))
	require.EqualValues(t, level3, s.Level())

	withSlice := newState(t, reflect.ValueOf(&struct {
		N    bool
		List []int
	}{}), stringType)
	require.ErrorContains(t, withSlice.RestoreFrom(bytes.NewReader([]byte(marked))), "NotAtomic", "a release ends the atomicity")
	withSlice.FollowLevel(level3)
	require.True(t, bytes.HasPrefix(captured(t, withSlice), []byte("\xc1oarlock.level\x03")))

	require.NoError(t, s.SetSchema(level2, s.items))
	require.NoError(t, restore(marked))
	require.EqualValues(t, level2, s.Level(), "the announced level counts")
	require.NoError(t, s.SetSchema(level3, s.items))
	require.Equal(t, fields, string(captured(t, s)))
}

func TestStoredEntryHasNoLevel(t *testing.T) {
	type withoutLevel struct {
		Index, Term uint64
		Time        int64
		Command     []byte
	}
	before := newState(t, reflect.ValueOf(&withoutLevel{}), reflect.TypeFor[withoutLevel]())
	now := newState(t, reflect.ValueOf(&statemachine.Entry{}), reflect.TypeFor[statemachine.Entry]())
	before.Modify().(*withoutLevel).Index = 7
	*now.Modify().(*statemachine.Entry) = statemachine.Entry{Index: 7, Level: level3}
	require.Equal(t, before.codec.Schema(), now.codec.Schema())
	require.Equal(t, before.Hash(), now.Hash())
	require.Equal(t, captured(t, before), captured(t, now))
}
