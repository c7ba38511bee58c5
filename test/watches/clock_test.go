package watches

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

type clocked struct {
	oarlock.Clock
	Alarms oarlock.Timers
	Rang   int64
}

var (
	clockModel = oarlock.ModelOf(&clocked{}).OnTimer("Alarms", func(s *clocked, _ oarlock.Entry, _ string) { s.Rang = s.Now() })

	setAlarm = oarlock.NewCommand(clockModel, "set", func(s *clocked, e oarlock.Entry, after time.Duration) ([2]int64, error) {
		s.Alarms.Set(e, "", after)
		return [2]int64{e.Time, s.Now()}, nil
	})
	readClock = oarlock.NewQuery(clockModel, "now", func(s *clocked, _ bool) ([2]int64, error) { return [2]int64{s.Rang, s.Now()}, nil })
)

func TestClockHasTheTimeOfTheLastEntryAlsoAfterARestore(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return clockModel.New() }})
		ctx := t.Context()
		require.NoError(t, c.Settle(ctx))
		time.Sleep(time.Minute)
		inCommand, err := setAlarm.Propose(ctx, c.Client(), time.Minute)
		require.NoError(t, err)
		require.Equal(t, inCommand[0], inCommand[1])
		require.Positive(t, inCommand[0])

		time.Sleep(2 * time.Minute)
		inQuery, err := readClock.Ask(ctx, c.Client(), true)
		require.NoError(t, err)
		require.GreaterOrEqual(t, inQuery[0], inCommand[0]+int64(time.Minute), "the timer's function has the time of its entry")
		require.GreaterOrEqual(t, inQuery[1], inQuery[0])

		require.NoError(t, c.Server(1).TakeSnapshot(ctx, raft.DefaultGroup))
		require.NoError(t, c.Stop(1))
		require.NoError(t, c.Start(1))
		restored, err := readClock.Ask(ctx, c.Client(), true)
		require.NoError(t, err)
		require.GreaterOrEqual(t, restored[1], inQuery[1])
	})
}

func TestClockIsInNoSchemaAndNoHash(t *testing.T) {
	type plain struct{ Sum int }
	type withClock struct {
		oarlock.Clock
		Sum int
	}
	without := oarlock.NewModel(&plain{}, func(*plain, oarlock.Entry, int) (int, error) { return 0, nil })
	with := oarlock.NewModel(&withClock{}, func(*withClock, oarlock.Entry, int) (int, error) { return 0, nil })
	machines := []oarlock.StateMachine{without.New(), with.New()}
	for _, m := range machines {
		m.Apply(oarlock.Entry{Index: 1, Time: 5, Command: with.Encode(0)})
	}
	require.Equal(t, machines[0].(statemachine.Typed).Schema(), machines[1].(statemachine.Typed).Schema())
	require.Equal(t, machines[0].(statemachine.Hasher).StateHash(), machines[1].(statemachine.Hasher).StateHash())

	require.Panics(t, func() { oarlock.ModelOf(&struct{ Inner withClock }{}) })
	require.Panics(t, func() { oarlock.ModelOf(&struct{ A, B oarlock.Clock }{}) })
}

func TestQueryOfTheClockPassesTheTestTools(t *testing.T) {
	slowtest.Mark(t)
	o := smtest.Options{
		Command:            func(r *rand.Rand) []byte { return setAlarm.Encode(time.Duration(r.IntN(50)) * time.Millisecond) },
		Query:              func(*rand.Rand) []byte { return readClock.Encode(true) },
		SnapshotsUnchecked: true,
	}
	smtest.Run(t, clockModel.New, o)
	sim.Check(t, clockModel.New, o, sim.Clusters{Runs: 4})
}
