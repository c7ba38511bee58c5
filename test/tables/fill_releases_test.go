package tables

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// The name of the later fill sorts first.
type (
	taxedRow  struct{ Euros, Cents, Visits, Tax int }
	taxedTill struct {
		Rows      oarlock.Table[int, taxedRow]
		FillCents oarlock.Fill
		AddTax    oarlock.Fill
	}
)

// newTaxedModel has a fill that reads the field of an earlier one. Its query returns the tax of each row.
func newTaxedModel(centsBatch, taxBatch int) *oarlock.Model[*taxedTill, price, bool] {
	m := oarlock.NewModel(&taxedTill{}, func(*taxedTill, oarlock.Entry, price) (bool, error) { return true, nil })
	oarlock.NewFill(m, "FillCents", "Rows", func(_ int, row taxedRow) (taxedRow, error) {
		row.Cents = 100 * row.Euros
		return row, nil
	}).BatchRows(centsBatch)
	oarlock.NewFill(m, "AddTax", "Rows", func(_ int, row taxedRow) (taxedRow, error) {
		row.Tax += row.Cents / 5
		return row, nil
	}).BatchRows(taxBatch)
	m.Query = func(s *taxedTill, _ []byte) (taxes []byte, _ error) {
		if !s.FillCents.Done() || !s.AddTax.Done() {
			return nil, errors.New("a fill is not done")
		}
		for _, row := range s.Rows.All() {
			taxes = append(taxes, byte(row.Tax))
		}
		return taxes, nil
	}
	return m
}

func TestALaterFillSeesTheResultOfAnEarlierOne(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 0))
		filling, _ := newFilledModel(1+r.IntN(3), false)
		taxing := newTaxedModel(1+r.IntN(3), 1+r.IntN(9))
		m, now := unfilledModel.New().(modelMachine), int64(0)
		require.NoError(t, m.SetSchema(statemachine.Schema{Items: m.Schema(), Level: 3}))
		want := bytes.Repeat([]byte{20}, 1+r.IntN(12))
		for key := range want {
			m.Apply(oarlock.Entry{Command: unfilledModel.Encode(price{key, 1})})
		}
		runRelease := func(program func() statemachine.StateMachine, batches int) {
			stage := stageOf(t, m)
			m = program().(modelMachine)
			require.NoError(t, stage.restoreInto(m))
			require.NoError(t, m.ChangeSchema(m.Schema()))
			for range batches {
				now += int64(time.Second)
				m.(statemachine.Scheduled).Expire(1, now)
				due, isDue := m.(statemachine.Scheduled).NextDue()
				require.False(t, isDue && due <= now, "the replica would stop")
			}
		}
		if skipsRelease := seed%2 == 0; !skipsRelease {
			runRelease(filling.New, r.IntN(3))
		}
		runRelease(taxing.New, r.IntN(5))
		runRelease(taxing.New, 2*len(want))

		got, err := m.Query(nil)
		require.NoError(t, err)
		require.Equal(t, want, got, "seed %d", seed)
	}
}

func TestARollbackThatNeedsADeletedFillStopsNoServer(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		o := startFillRollout(t, rand.New(rand.NewPCG(1, 2)))
		retired, _ := newFilledModel(0, false)
		o.programs[2] = retired.New
		var backups [][]byte
		snapshot := func() {
			for _, id := range o.IDs() {
				require.NoError(t, o.Server(id).TakeSnapshot(o.limited(), raft.DefaultGroup))
			}
		}
		backUp := func() {
			for _, options := range []client.BackupOptions{{}, {History: true}} {
				var saved bytes.Buffer
				_, err := o.Client().Backup(o.limited(), &saved, options)
				require.NoError(t, err)
				backups = append(backups, saved.Bytes())
			}
		}
		rollBack := func(saved []byte) error {
			_, err := o.Client().RollbackToEntry(o.limited(), bytes.NewReader(saved), 0, client.RollbackOptions{})
			return err
		}
		for key := range 10 {
			o.set(2*key+1, 1)
		}
		o.set(5, refusedEuros)
		backUp()
		o.rollOut(1)
		time.Sleep(checkTime)
		snapshot()
		o.set(7, 2)
		backUp()
		for _, saved := range backups {
			require.NoError(t, rollBack(saved))
			o.set(5, 1)
			time.Sleep(time.Minute + checkTime)
			got, err := o.read.Ask(o.limited(), o.Client(), true)
			require.NoError(t, err)
			require.True(t, got.Done)
			require.Equal(t, filledRow{1, 100, 1}, got.Rows[19])
			o.want = map[int]int{}
			for key, row := range got.Rows {
				o.want[key] = row.Euros
			}
		}

		snapshot()
		o.rollOut(2)
		for i, saved := range backups {
			require.ErrorContains(t, rollBack(saved), "has no function for it")
			require.NoError(t, o.Settle(o.limited()))
			require.Empty(t, o.problems(), "backup %d", i)
			require.True(t, o.isDone())
		}
	})
}

func TestATimerThatStoresTheFirstRowNeedsNoFunctionForAFill(t *testing.T) {
	type timedTill struct {
		Rows      oarlock.Table[int, filledRow]
		Timers    oarlock.Timers
		FillCents oarlock.Fill
	}
	empty := new(timedTill)
	empty.Timers.Set(oarlock.Entry{}, "open", time.Second)
	var isDone bool
	m := oarlock.NewModel(empty, func(s *timedTill, _ oarlock.Entry, _ price) (bool, error) {
		isDone = s.FillCents.Done() && s.Rows.Len() == 1
		return true, nil
	})
	m.OnTimer("Timers", func(s *timedTill, _ oarlock.Entry, _ string) { s.Rows.Put(1, filledRow{}) })
	m.New().Apply(oarlock.Entry{Time: int64(time.Minute), Command: m.Encode(price{})})
	require.True(t, isDone)
}

func TestTheChecksOfAReleaseRunItsFill(t *testing.T) {
	slowtest.Mark(t)
	filling, _ := newFilledModel(2, false)
	options := func(euros int) smtest.Options {
		return smtest.Options{Previous: unfilledModel.New, Command: func(r *rand.Rand) []byte { return filling.Encode(price{r.IntN(20), euros}) }}
	}
	sim.Check(t, filling.New, options(1), sim.Clusters{Runs: 1})
	report, err := smtest.Check(filling.New, options(refusedEuros))
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(report.Findings), "FillCents has halted")
}
