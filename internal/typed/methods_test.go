package typed

import (
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/big"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/url"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// secret hides its value from JSON and logs.
type secret string

func (secret) MarshalText() ([]byte, error) { return []byte("***"), nil }

// letters has an unexported map, which it writes in any order.
type letters struct{ set map[byte]bool }

func lettersOf(text string) letters {
	l := letters{map[byte]bool{}}
	for _, b := range []byte(text) {
		l.set[b] = true
	}
	return l
}

func (l letters) MarshalBinary() ([]byte, error) { return slices.Collect(maps.Keys(l.set)), nil }

func (l *letters) UnmarshalBinary(b []byte) error {
	*l = lettersOf(string(b))
	return nil
}

// password reaches the log only as a checksum.
type password string

func (p password) MarshalText() ([]byte, error) {
	return fmt.Append(nil, crc32.ChecksumIEEE([]byte(p))), nil
}

// label has a lone method that changes nothing, and rejects the zero value.
type label string

func (l label) MarshalText() ([]byte, error) {
	if l == "" {
		return nil, errors.New("no label")
	}
	return []byte(l), nil
}

// point has a lone method whose output it cannot decode.
type point struct{ X, Y int }

func (p *point) MarshalText() ([]byte, error) { return fmt.Append(nil, p.X, p.Y), nil }

// Delegates and its variants leave out Cache on purpose.
type (
	Delegates struct {
		net.IP
		Cache int
	}
	delegatesByPointer  Delegates
	delegatesAny[T any] struct {
		net.IP
		Cache T
	}
	inheritsAny[T any] delegatesAny[T]
)

func (d Delegates) MarshalText() ([]byte, error)           { return d.IP.MarshalText() }
func (d *delegatesByPointer) MarshalText() ([]byte, error) { return d.IP.MarshalText() }
func (d delegatesAny[T]) MarshalText() ([]byte, error)     { return d.IP.MarshalText() }

// Serial has methods so small that the compiler inlines them where they are inherited.
type Serial []byte

func (s Serial) MarshalBinary() ([]byte, error)  { return s, nil }
func (s *Serial) UnmarshalBinary(b []byte) error { *s = b; return nil }

// send returns the command that apply receives and the model's problems, or the caller's error.
func send(t *testing.T, command any) (any, []string, error) {
	sent, received := reflect.New(reflect.TypeOf(command)), reflect.New(reflect.TypeOf(command))
	sent.Elem().Set(reflect.ValueOf(command))
	s := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeOf(command))
	encoded, err := s.codec.Encode(Unnamed, sent.Interface())
	if err != nil {
		require.Error(t, s.codec.CheckRisks())
		return nil, s.Inspect().CallProblems, err
	}
	require.NoError(t, s.admit(Unnamed, encoded))
	require.NoError(t, s.DecodeCommand(Unnamed, encoded, received.Interface()))
	return received.Elem().Interface(), s.Inspect().CallProblems, nil
}

// newStateWith is like newState, but sets Codec.Strict.
func newStateWith(t *testing.T, empty reflect.Value, command reflect.Type, strict bool) *State {
	c, err := NewCodec(empty, command, command)
	require.NoError(t, err)
	c.Strict = strict
	s, err := c.NewState()
	require.NoError(t, err)
	return s
}

// answer returns what a caller makes of a result.
func answer(t *testing.T, s *State, result reflect.Value) (any, error) {
	encoded, err := s.EncodeAnswer(Unnamed, Refusal{}, result.Addr().Interface())
	require.NoError(t, err)
	received := reflect.New(result.Type())
	_, err = s.codec.DecodeAnswer(Unnamed, encoded, received.Interface())
	return received.Elem().Interface(), err
}

func TestCallsLoseNoDataInSilence(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 2))
		_, typ := randomTypes(r, r.IntN(4))
		sent, s := fill(r, reflect.New(typ).Elem()), newStateWith(t, reflect.ValueOf(map[int]int{}), typ, true)
		result, err := answer(t, s, sent)
		require.NoError(t, err, "seed %d", seed)
		survives := reflect.DeepEqual(sent.Interface(), result)
		require.Equal(t, survives, s.Inspect().CallProblems == nil, "seed %d", seed)

		received, problems, err := send(t, sent.Interface())
		require.Empty(t, problems, "seed %d", seed)
		if survives {
			require.Equal(t, sent.Interface(), received, "seed %d: %v", seed, err)
		} else {
			require.Regexp(t, "would lose data: typed.(inherits .* field Port|secret has a text encoding method)", err, "seed %d", seed)
		}
	}
}

func TestCommandIsRefusedOnlyIfItLosesData(t *testing.T) {
	type (
		Inner    inherits
		twice    struct{ Inner }
		wrapper  struct{ Delegates }
		numbered struct {
			Serial
			Count int
		}
	)
	host := net.IPv4(10, 0, 0, 1)
	for _, c := range []struct{ sent, want any }{
		{twice{Inner{host, 0}}, twice{Inner{host, 0}}},
		{Delegates{host, 1}, Delegates{IP: host}},
		{delegatesByPointer{host, 1}, delegatesByPointer{IP: host}},
		{delegatesAny[int]{host, 1}, delegatesAny[int]{IP: host}},
		{wrapper{Delegates{host, 1}}, wrapper{Delegates{IP: host}}},
		{label("a"), label("a")},
		{point{1, 2}, point{1, 2}},
		{twice{Inner{host, 80}}, nil},
		{&inherits{nil, 80}, nil},
		{inheritsAny[int]{host, 1}, nil},
		{numbered{Serial{1}, 2}, nil},
		{map[secret]int{"a": 1}, nil},
	} {
		received, problems, err := send(t, c.sent)
		require.Equal(t, c.want, received, "%T: %v", c.sent, err)
		require.Empty(t, problems)
	}
	received, problems, err := send(t, password("a"))
	require.NoError(t, err)
	require.Equal(t, password("3904355907"), received)
	require.Regexp(t, "command: typed.password has a text encoding method", problems)
}

func TestEnumGainsMarshalText(t *testing.T) {
	type (
		before struct {
			Status  map[int][]int
			Labels  []string
			Earlier writeOnly
		}
		after struct {
			Status  map[writeOnly][]writeOnly
			Labels  []label
			Earlier writeOnly
		}
	)
	value := reflect.ValueOf(&after{map[writeOnly][]writeOnly{1: {2}}, []label{"a"}, 3}).Elem()
	for i := range uint64(4) {
		level, strict := 1+i%2, i >= 2
		old := newState(t, reflect.ValueOf(&before{}), reflect.TypeFor[before]())
		upgraded := newStateWith(t, reflect.ValueOf(&after{}), value.Type(), strict)
		require.NoError(t, old.SetSchema(level, old.items))
		require.NoError(t, upgraded.SetSchema(level, old.items))
		require.Equal(t, !strict, upgraded.Inspect().SchemaBlocker != "")
		command, err := upgraded.codec.Encode(Unnamed, value.Addr().Interface())
		require.NoError(t, err)
		require.NoError(t, old.DecodeCommand(Unnamed, command, old.Modify()))
		transfer(t, old, upgraded)
		want, err := old.EncodeAnswer(Unnamed, Refusal{}, old.Read())
		require.NoError(t, err)
		got, err := upgraded.EncodeAnswer(Unnamed, Refusal{}, upgraded.Read())
		require.NoError(t, err)
		require.Equal(t, want, got)

		require.NoError(t, upgraded.ChangeSchema(upgraded.codec.Schema()))
		if _, err := answer(t, upgraded, value); !strict {
			require.Regexp(t, "typed.writeOnly .* call Strict", err)
			continue
		}
		upgraded.Modify().(*after).Labels[0] = ""
		received, err := answer(t, upgraded, upgraded.root)
		require.NoError(t, err)
		require.Equal(t, upgraded.root.Interface(), received)
		found := upgraded.Inspect()
		found.FieldHashes, found.StateHash, found.PlainHash = nil, 0, 0
		require.Zero(t, found)
		require.ErrorContains(t, old.SetSchema(level, upgraded.items), "MarshalText")
	}
}

func TestOpaqueValuesAreStoredHashedAndNeverShared(t *testing.T) {
	type ledger struct {
		Total big.Int
		Seen  letters
		Links map[netip.Addr]url.URL
	}
	require.Zero(t, newState(t, reflect.ValueOf(&ledger{}), stringType).Hash())
	want := ledger{*big.NewInt(12), lettersOf("abc"), map[netip.Addr]url.URL{netip.IPv6Loopback(): {Scheme: "s", Host: "h", User: url.User("u")}}}
	s := newState(t, reflect.ValueOf(&want), reflect.TypeFor[ledger]())
	for _, change := range []func(*ledger){
		func(l *ledger) { l.Total.SetInt64(21) },
		func(l *ledger) { l.Seen.set['d'] = true },
		func(l *ledger) { l.Links[netip.IPv6Loopback()] = url.URL{} },
	} {
		require.NoError(t, s.Restore([]byte{0x80})) // Every field gets its initial value.
		require.Equal(t, &want, s.Read())
		initial := s.Hash()
		change(s.Modify().(*ledger))
		require.NotEqual(t, initial, s.Hash())
		require.NotEqual(t, &want, s.Read())
	}
	for _, items := range [][]string{nil, s.codec.Schema()} {
		require.NoError(t, s.SetSchema(uint64(min(len(items), 1)), items))
		answer, err := s.EncodeAnswer(Unnamed, Refusal{}, &want)
		require.NoError(t, err)
		_, err = s.codec.DecodeAnswer(Unnamed, answer, s.Modify())
		require.NoError(t, err)
		require.NoError(t, s.reload())
		require.Equal(t, &want, s.Read())
	}
}

func TestOpaqueTypesAreRefusedWhereARestoreWouldChangeThem(t *testing.T) {
	type promoted struct {
		net.IP
		port int
	}
	type day time.Time
	for want, value := range map[string]any{
		"port is not exported":           promoted{port: 1},
		"if you cannot change that type": day{},
		"embeds netip.Addr":              struct{ netip.Addr }{},
		"loses its precision":            []big.Float{},
		"must not be copied":             map[int]struct{ Share big.Rat }{},
		"key contains a pointer":         map[url.URL]int{},
		"embeds big.Int":                 struct{ *big.Int }{},
	} {
		require.ErrorContains(t, checkType(reflect.TypeOf(value), inState), want)
	}
}

// amount and cachedAmount are one type in two releases.
type (
	amount       struct{ Text string }
	cachedAmount struct {
		Text string
		*sync.Mutex
		parsed map[string]int
		format func() string
		err    error
		next   *cachedAmount
	}
	decimal struct{ digits *big.Int }
)

func (a amount) MarshalText() ([]byte, error)        { return []byte(a.Text), nil }
func (a *amount) UnmarshalText(b []byte) error       { a.Text = string(b); return nil }
func (a cachedAmount) MarshalText() ([]byte, error)  { return []byte(a.Text), nil }
func (a *cachedAmount) UnmarshalText(b []byte) error { a.Text, a.next = string(b), a; return nil }
func (d decimal) MarshalText() ([]byte, error)       { return d.digits.MarshalText() }

func (d *decimal) UnmarshalText(b []byte) error {
	d.digits = new(big.Int)
	return d.digits.UnmarshalText(b)
}

func TestHashOfAnOpaqueTypeCoversItsDataAndNotItsCaches(t *testing.T) {
	hash := func(state any) uint64 { return newState(t, reflect.ValueOf(state), stringType).Hash() }
	cached := newState(t, reflect.ValueOf(map[int]cachedAmount{}), stringType)
	cached.Modify().(map[int]cachedAmount)[1] = cachedAmount{"5", new(sync.Mutex), map[string]int{"5": 5}, t.Name, errNotUTC, nil}
	require.Equal(t, hash(map[int]amount{1: {"5"}}), cached.Hash())
	require.NotEqual(t, hash(map[int]decimal{1: {big.NewInt(12)}}), hash(map[int]decimal{1: {big.NewInt(21)}}))
}

func TestDataThatTheHashLeavesOutIsNamed(t *testing.T) {
	for _, user := range []*url.Userinfo{nil, url.User("u")} {
		s := newState(t, reflect.ValueOf(map[netip.Addr]url.URL{netip.IPv6Loopback(): {Scheme: "s", Host: "h", User: user}}), stringType)
		s.Hash()
		if user == nil {
			require.Empty(t, s.Inspect().Unhashed)
		} else {
			require.Equal(t, []string{"the data behind the pointers and interfaces in url.URL"}, s.Inspect().Unhashed)
		}
	}
}

func TestRemovedCommandAndRenamedResultAreNotedUntilTheyAreActive(t *testing.T) {
	empty, before := reflect.ValueOf(map[int]int{}), reflect.TypeFor[struct{ Sum int }]()
	old, err := NewCodec(empty, before, before)
	require.NoError(t, err)
	_, err = old.AddCommand("reset", stringType, stringType)
	require.NoError(t, err)
	s := newState(t, empty, reflect.TypeFor[struct{ Amount int }](), old.Schema()...)
	require.Regexp(t, `in place of result.Sum.*lacks the active command "reset"`, s.Inspect().CallProblems)
	require.NoError(t, s.ChangeSchema(s.codec.Schema()))
	require.Empty(t, s.Inspect().CallProblems)
}
