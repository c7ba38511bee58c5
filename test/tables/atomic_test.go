package tables

import (
	"fmt"
	"maps"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// atomicItem is stored in logs and snapshots, so it must never change.
const atomicItem = "state.oarlock:atomic commands"

func isAtomic(schema []string) bool { return slices.Contains(schema, atomicItem) }

// tooLongText makes any key too long for Put.
var tooLongText = strings.Repeat("x", 65<<10)

type tally struct{ Count int }

func TestAtomicAddsOneSchemaItemAndNothingElse(t *testing.T) {
	with, without := newMachine[tally](atomicProgram), newMachine[tally]()
	require.ElementsMatch(t, append(without.Schema(), atomicItem), with.Schema())
	require.Equal(t, without.StateHash(), with.StateHash())
	require.Equal(t, without.save(t), with.save(t))
}

func TestMachineWithoutAServerIsAtomicIfItsModelIs(t *testing.T) {
	for declared, want := range map[trait]int{plainProgram: 1, defaultProgram: 0, atomicProgram: 0} {
		m := newMachine[tally](declared)
		require.Error(t, m.refuse(errRefused, func(s *tally) { s.Count++ }))
		require.NoError(t, m.read(func(s *tally) { require.Equal(t, want, s.Count) }))
	}
}

func TestAtomicProgramAdmitsNoCommandAndUndoesNothingWithoutASchema(t *testing.T) {
	m := newMachine[tally](atomicProgram)
	require.True(t, m.DeclaresTables(), "commands must wait for the first schema")
	require.NoError(t, m.SetSchema(statemachine.Schema{Legacy: true}))
	require.ErrorContains(t, m.Admit([]byte{0}), "an atomic model needs a finalized group")
	require.Error(t, m.refuse(errRefused, func(s *tally) { s.Count++ }))
	require.NoError(t, m.ChangeSchema(m.Schema()))
	require.NoError(t, m.Admit([]byte{0}))
	require.Error(t, m.refuse(errRefused, func(s *tally) { s.Count++ }))
	require.NoError(t, m.read(func(s *tally) { require.Equal(t, 1, s.Count) }))
}

type selfEncoding struct{ Count int }

func (s selfEncoding) MarshalText() ([]byte, error) { return []byte(strconv.Itoa(s.Count)), nil }

func (s *selfEncoding) UnmarshalText(text []byte) (err error) {
	s.Count, err = strconv.Atoi(string(text))
	return err
}

func TestAtomicRefusesAStateThatACopyCannotUndo(t *testing.T) {
	require.Contains(t, panicOf(func() { oarlock.ModelOf(map[int]int{}).Atomic() }), "use a struct with a table")
	require.Contains(t, panicOf(func() { oarlock.ModelOf(&selfEncoding{}).Atomic() }), "has its own encoding")
	require.Contains(t, panicOf(func() { oarlock.ModelOf(&time.Time{}).Atomic() }), "has its own encoding")

	type copyable struct {
		Seen    time.Time
		Network netip.Prefix
		Own     [2]selfEncoding
		_       struct{} `oarlock:"dropped=Map"`
	}
	used := oarlock.ModelOf(&copyable{}).Atomic()
	used.New()
	require.Contains(t, panicOf(func() { used.Atomic() }), "already in use")
}

func TestActiveItemAlsoUndoesAProgramWithMapsAndBigNumbers(t *testing.T) {
	type first struct{ Inner struct{ Total selfEncoding } }
	type second struct {
		Inner struct {
			Total  big.Int // has the same encoding
			Unused big.Int
		}
		Seen map[string]bool
	}
	m, large := newMachine[second](), new(big.Int).Lsh(big.NewInt(1), 200)
	m.start(t, rows.Memory{}, newMachine[first](atomicProgram).Schema())
	require.NoError(t, m.write(func(s *second) {
		s.Inner.Total.Set(large)
		s.Inner.Unused.Set(large)
	}))
	subtract := func(s *second) {
		s.Inner.Total.Sub(&s.Inner.Total, large)
		s.Inner.Unused.Sub(&s.Inner.Unused, large)
		s.Seen = map[string]bool{"new": true}
	}
	hash := m.StateHash()
	require.Error(t, m.refuse(errRefused, subtract))
	require.Equal(t, hash, m.StateHash())
	require.NoError(t, m.write(func(s *second) {
		require.Equal(t, large.String(), s.Inner.Total.String())
		require.Empty(t, s.Inner.Unused.Bits(), "an inactive field stays as the command has left it")
	}))

	require.NoError(t, m.ChangeSchema(m.Schema()))
	require.Error(t, m.refuse(errRefused, subtract))
	require.NoError(t, m.read(func(s *second) { require.True(t, s.Seen["new"] && s.Inner.Total.Sign() == 0) }))
}

func TestUndoKeepsTheCountOfEarlyWrites(t *testing.T) {
	type withTable struct {
		Count int
		Rows  oarlock.Table[int, int]
	}
	m := newMachine[withTable](atomicProgram)
	m.start(t, rows.Memory{}, newMachine[tally](atomicProgram).Schema())
	hash := m.StateHash()
	require.ErrorContains(t, m.write(func(s *withTable) {
		s.Count++
		s.Rows.Put(1, 1)
	}), "not active yet")
	require.Equal(t, hash, m.StateHash())
	require.EqualValues(t, 1, m.Inspect().EarlyWrites)
	require.NotEmpty(t, m.Inspect().Problems)
}

func TestStatusNamesAnUndoneTimer(t *testing.T) {
	m := newMachine[plant](atomicProgram)
	require.NoError(t, m.write(func(s *plant) { s.Alarms.Set(oarlock.Entry{}, "sweep", 5) }))
	m.next = func(s *plant) { s.Jobs.Put(pair{Name: tooLongText}, job{}) }
	m.modelMachine.(statemachine.Scheduled).Expire(2, 5)
	require.Contains(t, fmt.Sprint(m.Inspect().CallProblems), `the function of the timer "sweep" in state.Alarms has failed, and was undone`)
}

// The undo keeps its buffers for the next command, but not beyond a certain size. No other test has commands that large.
func TestCommandOfAnySizeLeavesNothingForALaterUndo(t *testing.T) {
	type state struct {
		Rows   oarlock.Table[int, string]
		Alarms oarlock.Timers
	}
	changes := map[string]func(s *state, round, size int){
		"many rows": func(s *state, round, size int) {
			for i := range size {
				s.Rows.Put(i%3, strconv.Itoa(round))
			}
		},
		"one long row": func(s *state, round, size int) { s.Rows.Put(0, strconv.Itoa(round)+largeText[:size]) },
		"many timers": func(s *state, round, size int) {
			for i := range size {
				s.Alarms.Set(oarlock.Entry{}, strconv.Itoa(i%3), time.Duration(1+round))
			}
		},
	}
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		m, oracle, round := newMachine[state](atomicProgram), newMachine[state](), 0
		run := func(size int, refusal error) {
			round++
			change := func(s *state) { changes[name](s, round, size) }
			require.Equal(t, refusal != nil, m.refuse(refusal, change) != nil)
			if refusal == nil {
				require.NoError(t, oracle.write(change))
			}
			require.Equal(t, oracle.StateHash(), m.StateHash(), "the undo has left another state: %s, round %d", name, round)
		}
		for bits := 0; bits <= 15; bits += 5 {
			for _, refusal := range []error{errRefused, nil} {
				run(1<<bits+r.IntN(10), refusal)
				run(3, nil)
				run(3, errRefused)
			}
		}
	}
}
