package tables

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

type (
	unfilledRow struct{ Euros int }
	// Visits shows a row that the fill has got twice.
	filledRow struct{ Euros, Cents, Visits int }

	unfilledTill struct {
		Rows oarlock.Table[int, unfilledRow]
	}
	filledTill struct {
		Rows      oarlock.Table[int, filledRow]
		FillCents oarlock.Fill
	}
	tillWithoutFill struct {
		_    struct{} `oarlock:"dropped=FillCents"`
		Rows oarlock.Table[int, filledRow]
	}

	// A price with zero euros deletes its row.
	price     struct{ Key, Euros int }
	tillState struct {
		Rows map[int]filledRow
		Done bool
	}
)

// The first function of the fill fails at rows with these euros.
const (
	refusedEuros   = -1
	panickingEuros = -2
)

var unfilledModel = oarlock.NewModel(&unfilledTill{}, func(s *unfilledTill, _ oarlock.Entry, p price) (bool, error) {
	s.Rows.Delete(p.Key)
	if p.Euros != 0 {
		s.Rows.Put(p.Key, unfilledRow{p.Euros})
	}
	return true, nil
})

func setPrice(table *oarlock.Table[int, filledRow], p price) (bool, error) {
	table.Delete(p.Key)
	if p.Euros != 0 {
		table.Put(p.Key, filledRow{Euros: p.Euros, Cents: 100 * p.Euros})
	}
	return true, nil
}

func toCents(_ int, row filledRow) (filledRow, error) {
	return filledRow{row.Euros, 100 * row.Euros, row.Visits + 1}, nil
}

func toCentsOrFail(key int, row filledRow) (filledRow, error) {
	if row.Euros == refusedEuros {
		return row, errors.New("a debt")
	}
	row.Visits *= 1 / min(1, row.Euros-panickingEuros)
	return toCents(key, row)
}

type tillModel = oarlock.Model[*filledTill, price, bool]

// newFilledModel has no function for its fill if batchRows is 0.
func newFilledModel(batchRows int, isCorrected bool) (*tillModel, *oarlock.Query[bool, tillState]) {
	m := oarlock.NewModel(&filledTill{}, func(s *filledTill, _ oarlock.Entry, p price) (bool, error) { return setPrice(&s.Rows, p) })
	if batchRows > 0 {
		filler := oarlock.NewFill(m, "FillCents", "Rows", toCentsOrFail).BatchRows(batchRows)
		if isCorrected {
			m.Version(2, nil, nil)
			filler.Version(2, toCents)
		}
	}
	return m, oarlock.NewQuery(m, "all", func(s *filledTill, _ bool) (tillState, error) {
		return tillState{maps.Collect(s.Rows.All()), s.FillCents.Done()}, nil
	})
}

var droppedFillModel = oarlock.NewModel(&tillWithoutFill{}, func(s *tillWithoutFill, _ oarlock.Entry, p price) (bool, error) {
	return setPrice(&s.Rows, p)
})

// timedBuild is a build with fills and versions.
type timedBuild struct {
	build
	statemachine.Scheduled
	statemachine.Versioned
}

// A fillRollout is a cluster whose rows gain a field. Its oracle is the map of acknowledged prices.
type fillRollout struct {
	*servertest.Cluster
	t        *testing.T
	random   *rand.Rand
	programs []func() statemachine.StateMachine
	program  map[raft.ServerID]int
	read     *oarlock.Query[bool, tillState]
	want     map[int]int
}

func startFillRollout(t *testing.T, r *rand.Rand) *fillRollout {
	filling, read := newFilledModel(1+r.IntN(4), false)
	corrected, _ := newFilledModel(7, true)
	o := &fillRollout{t: t, random: r, program: map[raft.ServerID]int{}, read: read, want: map[int]int{}}
	o.programs = append(o.programs, unfilledModel.New, filling.New, corrected.New)
	o.Cluster = servertest.Start(t, servertest.Options{Servers: 3, Seed: r.Uint64(), Machine: func(id raft.ServerID) statemachine.StateMachine {
		machine := o.programs[o.program[id]]()
		b := build{machine.(modelMachine), uint64(o.program[id] + 1)}
		if scheduled, isTimed := machine.(statemachine.Scheduled); isTimed {
			return timedBuild{b, scheduled, machine.(statemachine.Versioned)}
		}
		return b
	}})
	time.Sleep(checkTime)
	return o
}

func (o *fillRollout) limited() context.Context {
	ctx, cancel := context.WithTimeout(o.t.Context(), time.Minute)
	o.t.Cleanup(cancel)
	return ctx
}

func (o *fillRollout) set(key, euros int) {
	_, err := unfilledModel.Propose(o.limited(), o, price{key, euros})
	require.NoError(o.t, err)
	o.want[key] = euros
	if euros == 0 {
		delete(o.want, key)
	}
}

func (o *fillRollout) restart(id raft.ServerID, program int) {
	stop := []func(raft.ServerID) error{o.Crash, o.Stop}[o.random.IntN(2)]
	require.NoError(o.t, stop(id))
	o.program[id] = program
	require.NoError(o.t, o.Start(id))
}

func (o *fillRollout) fills() []client.UpgradeFill {
	status, err := o.Client().Upgrade(o.limited(), client.UpgradeShow)
	require.NoError(o.t, err)
	return status.Fills
}

func (o *fillRollout) problems() (all []string) {
	for _, id := range o.IDs() {
		all = append(all, o.Server(id).Status().Troubles...)
	}
	return all
}

// isDone compares the rows with the oracle.
func (o *fillRollout) isDone() bool {
	got, err := o.read.Ask(o.limited(), o.Client(), true)
	require.NoError(o.t, err)
	require.Len(o.t, got.Rows, len(o.want))
	for key, row := range got.Rows {
		require.Equal(o.t, o.want[key], row.Euros)
		require.LessOrEqual(o.t, row.Visits, 1, "the row %d", key)
		if got.Done || row.Cents != 0 {
			require.Equal(o.t, 100*row.Euros, row.Cents, "the row %d", key)
		}
	}
	return got.Done
}

// disturb writes a row with an even key, and may restart a server or take a snapshot.
func (o *fillRollout) disturb() {
	o.set(2*o.random.IntN(100), o.random.IntN(5))
	id := o.IDs()[o.random.IntN(3)]
	switch o.random.IntN(12) {
	case 0:
		o.restart(id, o.program[id])
		require.NoError(o.t, o.Settle(o.limited()), o.problems())
	case 1:
		require.NoError(o.t, o.Server(id).TakeSnapshot(o.limited(), raft.DefaultGroup))
	}
	time.Sleep(time.Duration(o.random.IntN(30)) * time.Millisecond)
}

func (o *fillRollout) rollOut(program int) {
	for _, id := range o.IDs() {
		o.set(2*o.random.IntN(100), o.random.IntN(5))
		o.restart(id, program)
		require.NoError(o.t, o.Settle(o.limited()), o.problems())
	}
}

// run returns whether it has seen the fill under way.
func (o *fillRollout) run(badEuros int) (wasUnderWay bool) {
	const badKey = 151
	for key := range 200 {
		o.set(key, 1+o.random.IntN(5))
	}
	o.set(badKey, badEuros)
	o.rollOut(1)
	for range 30 {
		isDone, fills := o.isDone(), o.fills()
		require.False(o.t, isDone && len(fills) > 0)
		wasUnderWay = wasUnderWay || len(fills) > 0 && fills[0].Filled > 0 && fills[0].Problem == ""
		o.disturb()
	}
	time.Sleep(time.Minute + checkTime)
	if badEuros < 0 {
		require.False(o.t, o.isDone())
		require.Regexp(o.t, `FillCents has halted at the row "151".*: (a debt|.*divide by zero)`, o.fills()[0].Problem)
		require.Len(o.t, o.problems(), 3)
		if o.random.IntN(2) == 0 {
			o.set(badKey, o.random.IntN(2))
		} else {
			o.rollOut(2)
		}
		time.Sleep(time.Minute + checkTime)
	}
	require.True(o.t, o.isDone())
	require.Empty(o.t, o.fills())
	require.Empty(o.t, o.problems())
	result, err := o.Client().Check(o.limited(), client.CheckNow)
	require.NoError(o.t, err)
	require.True(o.t, result.Agrees())
	return wasUnderWay
}

func TestAFillChangesEachRowOnceThroughWritesAndRestarts(t *testing.T) {
	slowtest.Mark(t)
	seed, underWay := testcluster.Seed(t), 0
	for i := range 6 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				if startFillRollout(t, rand.New(rand.NewPCG(seed, uint64(i)))).run([]int{0, refusedEuros, panickingEuros}[i%3]) {
					underWay++
				}
			})
		})
	}
	require.NotZero(t, underWay, "no restart has met an unfinished fill")
}

// tillStage is the schema and the snapshot of one moment.
type tillStage struct {
	schema   []string
	snapshot []byte
}

func (s tillStage) restoreInto(m modelMachine) error { return s.restoreAt(3, m) }

func (s tillStage) restoreAt(level uint64, m modelMachine) error {
	m.SetRowStore(rows.Memory{})
	if err := m.SetSchema(statemachine.Schema{Items: s.schema, Level: level}); err != nil {
		return err
	}
	return m.Restore(bytes.NewReader(s.snapshot))
}

func stageOf(t *testing.T, m modelMachine) tillStage {
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	return tillStage{m.Schema(), written(t, snapshot)}
}

func TestOnlyAProgramWithItsFunctionOpensAnUnfinishedFill(t *testing.T) {
	old := unfilledModel.New().(modelMachine)
	require.NoError(t, old.SetSchema(statemachine.Schema{Items: old.Schema(), Level: 3}))
	for key := range 3 {
		old.Apply(oarlock.Entry{Command: unfilledModel.Encode(price{key, 1})})
	}
	filling, _ := newFilledModel(2, false)
	retired, _ := newFilledModel(0, false)
	before, m := stageOf(t, old), filling.New().(modelMachine)
	require.NoError(t, before.restoreInto(m))
	require.NoError(t, m.ChangeSchema(m.Schema()))
	stages := []tillStage{stageOf(t, m)}
	for _, now := range []time.Duration{5, time.Second} {
		m.(statemachine.Scheduled).Expire(1, int64(now))
		stages = append(stages, stageOf(t, m))
	}
	require.Contains(t, m.Schema(), "state.FillCents fill")
	require.Contains(t, string(stages[1].snapshot),
		`{"table":"Rows","batch":2,"next":"gAAAAAAAAAI=","last":"gAAAAAAAAAI=","filled":2,"rows":3,"due":20000005}`)

	for _, program := range []func() statemachine.StateMachine{retired.New, droppedFillModel.New} {
		for i, stage := range stages {
			later := program().(modelMachine)
			if err := stage.restoreInto(later); i < 2 {
				require.ErrorContains(t, err, "state.FillCents is not finished")
			} else {
				require.NoError(t, err)
				require.Empty(t, later.Inspect().DroppedElements, "a rollback would ask for consent")
			}
		}
	}
	require.ErrorContains(t, before.restoreInto(retired.New().(modelMachine)), "from before the fill state.FillCents")
	replaying := droppedFillModel.New().(modelMachine)
	require.NoError(t, before.restoreInto(replaying))
	require.ErrorContains(t, replaying.ChangeSchema(m.Schema()), "state.FillCents is not finished")

	damaged := tillStage{stages[1].schema, slices.Clone(stages[1].snapshot)}
	damaged.snapshot[bytes.Index(damaged.snapshot, []byte(`"batch":2`))] = '?'
	require.Error(t, damaged.restoreInto(filling.New().(modelMachine)))
}

func TestANewClusterNeedsNoFunctionForAFill(t *testing.T) {
	retired, read := newFilledModel(0, false)
	retired.Version(2, func(s *filledTill, _ oarlock.Entry) error {
		s.Rows.Put(1, filledRow{})
		return nil
	}, nil)
	plain, _ := newFilledModel(0, false)
	for _, model := range []*tillModel{retired, plain} {
		bubble.Test(t, func(t *testing.T) {
			c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return model.New() }})
			for key := range 2 {
				_, err := model.Propose(t.Context(), c, price{key, 1})
				require.NoError(t, err)
			}
			got, err := read.Ask(t.Context(), c.Client(), true)
			require.NoError(t, err)
			require.True(t, got.Done)
		})
	}
}

func TestNewFillNamesAMistake(t *testing.T) {
	declare := func(field, table string) (text string) {
		defer func() { text = fmt.Sprint(recover()) }()
		m, _ := newFilledModel(0, false)
		oarlock.NewFill(m, field, table, func(key string, row filledRow) (filledRow, error) { return toCents(len(key), row) })
		return ""
	}
	for want, got := range map[string]string{
		`no field "Rows" of the type`: declare("Rows", "Rows"), `no table "Other"`: declare("FillCents", "Other"),
		"must be a func(int, tables.filledRow)": declare("FillCents", "Rows"),
	} {
		require.True(t, strings.Contains(got, want), got)
	}
}
