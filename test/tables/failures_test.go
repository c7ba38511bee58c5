package tables

import (
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// A depot has tables, timers and plain fields. Extra is empty, or has what only a copy can undo.
type depot[Extra any] struct {
	Crates oarlock.Table[int, []string]
	Names  oarlock.Table[string, bool]
	Alarms oarlock.Timers
	Moves  int
	Extra  Extra
}

type (
	noExtra    struct{}
	withCopies struct {
		Labels map[int][]int
		Recent []string
		Total  big.Int
	}
)

func (*noExtra) change(*rand.Rand) {}

func (c *withCopies) change(r *rand.Rand) {
	key := r.IntN(5)
	c.Labels[key] = append(c.Labels[key], r.Int())
	c.Labels[key][0]++
	delete(c.Labels, r.IntN(10))
	c.Recent = append(c.Recent, fmt.Sprint(key))
	slices.Reverse(c.Recent)
	c.Total.Add(&c.Total, new(big.Int).Lsh(big.NewInt(1), uint(r.IntN(200))))
}

var byLabel = oarlock.NewIndex(func(_ int, labels []string) []string { return labels })

// A shift is a command that makes random changes, and then ends in some way.
type shift struct {
	Seed uint64
	End  string
}

// shiftEnds has the refusal of each way to end.
var shiftEnds = map[string]string{
	"success": "", "error": errRefused.Error(), "failed put": "cannot store a key", "large result": "limits.result_bytes_max (1000 bytes)",
	"large error": "limits.result_bytes_max (1000 bytes)", "pointer to nil": "its result cannot be encoded",
	"nil pointer": "has hit a bug", "nil error": "has hit a bug",
	"index in a loop": "has hit a bug", "division in an index loop": "has hit a bug",
}

const depotResultLimit = 1000

type tallySheet struct {
	Text    string
	Pointer **int
}

func work[Extra any](s *depot[Extra], e oarlock.Entry, c shift) (tallySheet, error) {
	r := rand.New(rand.NewPCG(c.Seed, 0))
	for range 1 + r.IntN(8) {
		s.Moves++
		s.Crates.Delete(r.IntN(30))
		if r.IntN(40) == 0 {
			s.Crates.Clear()
		}
		s.Crates.Put(r.IntN(30), []string{fmt.Sprint(r.IntN(4))})
		s.Alarms.Set(e, fmt.Sprint(r.IntN(4)), time.Duration(1+r.IntN(1000)))
		s.Alarms.Stop(fmt.Sprint(r.IntN(4)))
		any(&s.Extra).(interface{ change(*rand.Rand) }).change(r)
	}
	var missing *tallySheet
	switch c.End {
	case "error":
		return tallySheet{}, errRefused
	case "failed put":
		s.Names.Put(tooLongText, true)
	case "large result":
		return tallySheet{Text: strings.Repeat("x", depotResultLimit)}, nil
	case "large error":
		return tallySheet{}, fmt.Errorf("%*s", depotResultLimit, "")
	case "pointer to nil":
		return tallySheet{Pointer: new(*int)}, nil
	case "nil error":
		return tallySheet{}, (*fs.PathError)(nil)
	case "nil pointer":
		return *missing, nil
	case "index in a loop":
		for key, labels := range s.Crates.All() {
			s.Crates.Delete(key)
			s.Crates.Put(key, labels[len(labels):][:cap(labels)+1])
		}
	case "division in an index loop":
		for _, key := range byLabel.Of(&s.Crates).All() {
			s.Crates.Put(key, nil)
			s.Moves /= min(s.Crates.Len(), 0)
		}
	}
	return tallySheet{Text: fmt.Sprint(s.Moves, maps.Collect(s.Crates.All()), slices.Collect(byLabel.Find(&s.Crates, "0")))}, nil
}

// newDepot returns a machine as a server runs it.
func newDepot(t *testing.T, model interface{ New() oarlock.StateMachine }, store rows.Store) *machine[any] {
	m := &machine[any]{modelMachine: model.New().(modelMachine), level: wire.LevelMax}
	m.SetRowStore(store)
	m.announce(t)
	m.modelMachine.(apply.ResultLimiter).LimitResults(depotResultLimit)
	return m
}

func depotModel[Extra any]() *oarlock.Model[*depot[Extra], shift, tallySheet] {
	return oarlock.NewModel(&depot[Extra]{Crates: oarlock.Indexed(byLabel)}, work[Extra]).
		OnTimer("Alarms", func(*depot[Extra], oarlock.Entry, string) {})
}

// runDepot compares a machine that gets all commands with one that gets only the successful ones.
func runDepot[Extra any](e environment, model *oarlock.Model[*depot[Extra], shift, tallySheet], rounds int) {
	t, ends := e.t, slices.Sorted(maps.Keys(shiftEnds))
	m, reference := newDepot(t, model, e.randomStore()), newDepot(t, model, rows.Memory{})
	for range rounds {
		c := shift{e.r.Uint64(), pick(e.r, "success", pick(e.r, ends...))}
		entry := oarlock.Entry{Command: model.Encode(c)}
		answer := m.Apply(entry)
		reason, err := m.Refusal(answer)
		require.NoError(t, err)
		if c.End == "success" {
			require.Equal(t, reference.Apply(entry), answer)
		}
		require.Contains(t, reason, shiftEnds[c.End], c.End)
		require.LessOrEqual(t, len(answer), depotResultLimit)
		require.Equal(t, reference.StateHash(), m.StateHash(), c.End)
		require.NoError(t, m.CheckIndexes())
		panicked := m.modelMachine.(apply.PanicSurvivor).TakePanic()
		require.Equal(t, strings.Contains(reason, "has hit a bug"), panicked != nil)
		if e.r.IntN(20) == 0 {
			snapshot := m.save(t)
			require.NoError(t, m.Close())
			m = newDepot(t, model, e.randomStore())
			require.NoError(t, m.load(snapshot, m.Schema()))
		}
	}
	require.NoError(t, m.Close())
}

func TestCommandsThatFailInAnyWayEqualAReferenceWithoutThem(t *testing.T) {
	seed, count, rounds := testcluster.Seed(t), *histories, 400
	if testing.Short() {
		count, rounds = 1, 100
	}
	for i := range uint64(count) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			e := newEnvironment(t, rand.New(rand.NewPCG(seed, i)))
			runDepot(e, depotModel[noExtra](), rounds)
			runDepot(e, depotModel[withCopies]().Atomic(), rounds)
		})
	}
}

func divide(s *tally) {
	s.Count++
	s.Count /= min(s.Count, 0)
}

func TestOnlyARuntimeErrorOfAnAtomicModelAtLevel3IsSurvived(t *testing.T) {
	m := newMachine[tally](defaultProgram)
	require.EqualError(t, m.write(divide), "the command has hit a bug in the application, and was undone; the server's log has the stack")
	require.Regexp(t, `divide by zero, in \S+tables.divide at \S+failures_test.go`, m.Inspect().CallProblems)
	require.PanicsWithValue(t, "on purpose", func() { _ = m.write(func(*tally) { panic("on purpose") }) })
	require.Panics(t, func() { _ = m.write(func(*tally) { panic(nil) }) })

	require.Panics(t, func() { _ = newMachine[tally](plainProgram).write(divide) })
	old := newMachine[tally](atomicProgram)
	old.start(t, rows.Memory{}, old.Schema())
	require.Panics(t, func() { _ = old.write(divide) })
}

// buggyStore has trees that hit a runtime error at a write.
type (
	buggyStore struct{ rows.Store }
	buggyTree  struct{ rows.Tree }
)

func (s buggyStore) NewTree() rows.Tree { return buggyTree{s.Store.NewTree()} }
func (buggyTree) Set(key, _ []byte)     { _ = key[len(key)] }

func TestRuntimeErrorInsideATableIsNotSurvived(t *testing.T) {
	type second struct{ Rows oarlock.Table[int, int] }
	m := newMachine[second](defaultProgram)
	m.level = wire.LevelMax
	m.start(t, buggyStore{rows.Memory{}}, m.Schema())
	require.Panics(t, func() { _ = m.write(func(s *second) { s.Rows.Put(1, 1) }) })
}

func TestTimerThatPanicsIsUndoneAndFiresAMinuteLater(t *testing.T) {
	m := newMachine[plant](defaultProgram)
	timers := m.modelMachine.(statemachine.Scheduled)
	require.NoError(t, m.write(func(s *plant) { s.Alarms.Set(oarlock.Entry{}, "sweep", 5) }))
	m.next = func(s *plant) {
		s.Jobs.Put(pair{}, job{})
		s.Alarms.Set(oarlock.Entry{}, "sweep", 9)
		s.Meters.Count /= s.Meters.Count
	}
	timers.Expire(2, 7)
	due, _ := timers.NextDue()
	require.Equal(t, 7+time.Minute, time.Duration(due))
	m.next = func(s *plant) { s.Meters.Count = 1 + s.Jobs.Len() }
	timers.Expire(3, due)
	require.NoError(t, m.read(func(s *plant) { require.Equal(t, 1, s.Meters.Count) }))
}

// Several timers are due in each entry, and any of them may panic.
func TestEachTimerDoesItsWorkOnceWhicheverTimersPanic(t *testing.T) {
	type chores struct {
		Alarms oarlock.Timers
		Done   [8]int
	}
	r, panics := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), map[string]bool{}
	model := oarlock.ModelOf(&chores{}).OnTimer("Alarms", func(s *chores, _ oarlock.Entry, key string) {
		s.Done[key[0]-'0']++
		if panics[key] {
			_ = key[len(key)]
		}
	})
	var state *chores
	model.Query = func(s *chores, _ []byte) ([]byte, error) {
		state = s
		return nil, nil
	}
	for range 20 {
		var want [8]int
		m := model.NewWith(func(s *chores) {
			for i := range want {
				s.Alarms.Set(oarlock.Entry{}, fmt.Sprint(i), time.Duration(1+r.IntN(5)))
			}
		})
		for round := range 4 {
			now := time.Duration(1+round) * time.Minute
			for i := range want {
				if panics[fmt.Sprint(i)] = r.IntN(2) == 0; !panics[fmt.Sprint(i)] {
					want[i] = 1
				}
			}
			m.(statemachine.Scheduled).Expire(uint64(2+round), int64(now))
			_ = m.(apply.PanicSurvivor).TakePanic() // The server does so after each entry.
			_, err := m.Query(nil)
			require.NoError(t, err)
			require.Equal(t, want, state.Done)
			for i := range want {
				due, isSet := state.Alarms.Due(fmt.Sprint(i))
				require.Equal(t, want[i] == 0, isSet, "exactly the timers that have not done their work stay set")
				require.True(t, !isSet || time.Duration(due) == now+time.Minute)
			}
		}
	}
}

func TestModelIsAtomicByDefaultOnlyFromLevel3(t *testing.T) {
	for level, want := range map[uint64]int{2: 1, 3: 0} {
		m := newMachine[tally](defaultProgram)
		m.level = level
		m.start(t, rows.Memory{}, m.Schema())
		require.False(t, m.DeclaresTables(), "its commands need no schema")
		require.Error(t, m.refuse(errRefused, func(s *tally) { s.Count++ }))
		require.NoError(t, m.read(func(s *tally) { require.Equal(t, want, s.Count) }))
	}
}

type tallyWithMap struct {
	Count int
	Seen  map[string]bool
}

func TestProgramWithAMapMustChooseWhereItsAuthorMayExpectTheUndo(t *testing.T) {
	const choices = `\.Seen has a map.*call Atomic.*or NotAtomic`
	type mixed struct {
		Rows oarlock.Table[int, int]
		Seen map[string]bool
	}
	require.Regexp(t, "has a table, but.*"+choices, panicOf(func() { newMachine[mixed](defaultProgram) }))
	require.Contains(t, panicOf(func() { oarlock.ModelOf(&mixed{}).Atomic().NotAtomic() }), "remove one")

	for _, previous := range []trait{defaultProgram, atomicProgram} {
		active := statemachine.Schema{Items: newMachine[tally](previous).Schema(), Level: 3}
		require.Regexp(t, "commands are atomic, but.*"+choices, newMachine[tallyWithMap](defaultProgram).SetSchema(active))
		require.NoError(t, newMachine[tallyWithMap](plainProgram).SetSchema(active))
		require.NoError(t, newMachine[tallyWithMap](atomicProgram).SetSchema(active))

		active.Level = 2
		old := newMachine[tallyWithMap](defaultProgram)
		require.NoError(t, old.SetSchema(active), "an old log must replay")
		require.Regexp(t, choices, old.Inspect().SchemaBlocker)
		require.Regexp(t, choices, old.Inspect().Problems)
	}

	plain := newMachine[tallyWithMap](defaultProgram)
	require.Error(t, plain.refuse(errRefused, func(s *tallyWithMap) { s.Count, s.Seen["a"] = 1, true }))
	require.NoError(t, plain.read(func(s *tallyWithMap) { require.Equal(t, tallyWithMap{1, map[string]bool{"a": true}}, *s) }))
}

func TestSpareCapacityDecidesNoPanic(t *testing.T) {
	type queue struct{ Jobs []int }
	m := newMachine[queue](atomicProgram)
	require.NoError(t, m.write(func(s *queue) { s.Jobs = make([]int, 1, 10) }))
	require.ErrorContains(t, m.write(func(s *queue) { s.Jobs = s.Jobs[:2] }), "has hit a bug", "a restored replica has no capacity")
}

func TestRiseCreatesNilMapsOnlyInAnEmptyState(t *testing.T) {
	for count := range 2 {
		m := newMachine[tallyWithMap]()
		m.start(t, rows.Memory{}, m.Schema())
		require.NoError(t, m.write(func(s *tallyWithMap) { s.Count = count }))
		m.announce(t)
		require.NoError(t, m.read(func(s *tallyWithMap) { require.Equal(t, count == 0, s.Seen != nil) }))
	}
}

func TestStatusNamesALargeCopy(t *testing.T) {
	m := newMachine[tallyWithMap](atomicProgram)
	for _, size := range []int{10, 1000} {
		require.NoError(t, m.write(func(s *tallyWithMap) {
			for i := range size {
				s.Seen[fmt.Sprint(i)] = true
			}
		}))
		m.StateHash()
		require.Equal(t, size == 1000, strings.Contains(fmt.Sprint(m.Inspect().Advice), "tallyWithMap.Seen"))
	}
}

func TestNilMapsAreCreatedOnlyAtLevel3(t *testing.T) {
	type nested struct {
		Count int
		Seen  map[string]bool
		Inner [2]struct{ Seen map[string]bool }
	}
	for _, level := range []uint64{2, 3} {
		for _, first := range [][]string{newMachine[nested]().Schema(), newMachine[tally]().Schema()} {
			m := newMachine[nested]()
			require.NoError(t, m.SetSchema(statemachine.Schema{Legacy: true}))
			require.NoError(t, m.SetSchema(statemachine.Schema{Level: level}))
			require.NoError(t, m.ChangeSchema(first))
			require.NoError(t, m.write(func(s *nested) { s.Count++ }))
			require.NoError(t, m.ChangeSchema(m.Schema()))
			require.NoError(t, m.read(func(s *nested) {
				require.Equal(t, level == 3, s.Seen != nil)
				require.Equal(t, level == 3, s.Inner[1].Seen != nil)
			}))
		}
	}
}
