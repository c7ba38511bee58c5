package oarlock_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

type bank struct {
	Balance map[string]int64
	Notes   []string
	Last    [2]uint8
	ByDay   map[int]map[string]bool
}

type transfer struct {
	From, To string
	Amount   int64
	Note     *string
}

func (b *bank) apply(_ oarlock.Entry, t transfer) (int64, error) {
	if t.Amount <= 0 || b.Balance[t.From] < t.Amount {
		return 0, errors.New("not enough money")
	}
	b.Balance[t.From] -= t.Amount
	b.Balance[t.To] += t.Amount
	b.Last[0]++
	if t.Note != nil {
		b.Notes = append(b.Notes, *t.Note)
	}
	if b.ByDay[int(t.Amount)] == nil {
		b.ByDay[int(t.Amount)] = map[string]bool{}
	}
	b.ByDay[int(t.Amount)][t.To] = true
	return b.Balance[t.From], nil
}

// accountsModel returns a model whose commands contain a pointer, but whose state does not.
func accountsModel() *oarlock.Model[*bank, transfer, int64] {
	return oarlock.NewModel(&bank{Balance: map[string]int64{"bank": 1000}, ByDay: map[int]map[string]bool{}}, (*bank).apply)
}

func TestModelPassesTheConformanceSuite(t *testing.T) {
	smtest.Run(t, accountsModel().New, smtest.Options{
		Command: func(r *rand.Rand) []byte {
			note := "n"
			c := transfer{From: "bank", To: string(rune('a' + r.IntN(5))), Amount: int64(r.IntN(30))}
			if r.IntN(2) == 0 {
				c.Note = &note
			}
			b, err := msgpack.Marshal(c)
			require.NoError(t, err)
			return b
		},
		SnapshotsUnchecked: true, // servers checksum snapshots themselves
	})
}

// An empty map must not be restored as nil, because the apply function writes into it.
func TestRestoredModelBehavesLikeTheOriginal(t *testing.T) {
	type state struct {
		Map   map[string]int
		Maps  map[string]map[string]int
		Slice []int
		Bytes []byte
		Array [4]byte
		Keys  map[[2]int]float32
	}
	m := oarlock.NewModel(&state{Map: map[string]int{}, Maps: map[string]map[string]int{"a": {}}, Slice: []int{}, Keys: map[[2]int]float32{{1, 2}: 0.5}},
		func(s *state, _ oarlock.Entry, command string) (int, error) {
			s.Map[command]++
			s.Maps["a"][command]++
			s.Keys[[2]int{1, 2}]++
			return len(s.Map) + int(s.Keys[[2]int{1, 2}]), nil
		})
	one, other := m.New(), m.New()
	snapshot, err := one.Snapshot()
	require.NoError(t, err)
	var b bytes.Buffer
	_, err = snapshot.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, snapshot.Close())
	require.NoError(t, other.Restore(&b))
	command, err := msgpack.Marshal("x")
	require.NoError(t, err)
	require.Equal(t, one.Apply(oarlock.Entry{Command: command}), other.Apply(oarlock.Entry{Command: command}))
}

func TestModelRejectsTypesThatASnapshotWouldLose(t *testing.T) {
	type hidden struct{ count int } //nolint:unused // The test needs an unexported field.
	type shared struct{ Next *bank }
	type tagged struct {
		Cache int `msgpack:"-"`
	}
	for want, make := range map[string]func(){
		"not exported": func() { oarlock.NewModel(&hidden{}, func(*hidden, oarlock.Entry, int) (int, error) { return 0, nil }) },
		"pointer":      func() { oarlock.NewModel(&shared{}, func(*shared, oarlock.Entry, int) (int, error) { return 0, nil }) },
		"msgpack tag":  func() { oarlock.NewModel(&tagged{}, func(*tagged, oarlock.Entry, int) (int, error) { return 0, nil }) },
		"interface": func() {
			oarlock.NewModel(map[string]any{}, func(map[string]any, oarlock.Entry, int) (int, error) { return 0, nil })
		},
		"nil map": func() {
			oarlock.NewModel(map[string]int(nil), func(map[string]int, oarlock.Entry, int) (int, error) { return 0, nil })
		},
		"use a pointer or a map": func() { oarlock.NewModel(0, func(int, oarlock.Entry, int) (int, error) { return 0, nil }) },
	} {
		func() {
			defer func() { require.Contains(t, recover(), want) }()
			make()
			t.Errorf("a model was made that is to be refused: %s", want)
		}()
	}
}
