package server_test

import (
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// snapshotTimes records when the members have written their snapshots.
type snapshotTimes struct {
	mu  sync.Mutex
	all []snapshotTime
}

type snapshotTime struct {
	server       raft.ServerID
	began, ended time.Time
}

type timedMachine struct {
	meteredMachine
	server raft.ServerID
	times  *snapshotTimes
}

func (m timedMachine) Snapshot() (statemachine.Snapshot, error) { return m, nil }

func (m timedMachine) WriteTo(to io.Writer) (int64, error) {
	began := time.Now()
	n, err := m.meteredMachine.WriteTo(to)
	m.times.mu.Lock()
	defer m.times.mu.Unlock()
	m.times.all = append(m.times.all, snapshotTime{m.server, began, time.Now()})
	return n, err
}

func startTimedCluster(t *testing.T, w *workMeter) (*cluster, *snapshotTimes) {
	c, times := newCluster(t, 3), new(snapshotTimes)
	c.machine = func(m *member) statemachine.StateMachine { return timedMachine{meteredMachine{w}, m.id, times} }
	c.options = func(o *server.Options) {
		o.Snapshots, o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = meteredSnapshots{o.Snapshots, w}, 200<<10, 800<<10
	}
	c.start().propose("first")
	return c, times
}

func TestRoutineSnapshotsYieldToCommandsAndDoNotOverlap(t *testing.T) {
	slowtest.Mark(t)
	first := testcluster.Seed(t)
	for seed := first; seed < first+3; seed++ {
		inBubble(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 96))
			w := &workMeter{encode: time.Duration(10+random.IntN(60)) * time.Millisecond}
			c, times := startTimedCluster(t, w)
			stop := keepWriting(c, strings.Repeat("x", 1<<10))
			time.Sleep(time.Minute)
			stop()
			times.mu.Lock()
			defer times.mu.Unlock()
			routine := slices.DeleteFunc(slices.Clone(times.all), func(s snapshotTime) bool { return s.ended.Sub(s.began) < 3*4*w.encode })
			require.GreaterOrEqual(t, len(routine), 12, "seed %d: too few snapshots have paused", seed)
			// The first snapshots show how long one takes.
			for i := 4; i < len(routine); i++ {
				require.False(t, routine[i].began.Before(routine[i-1].ended), "seed %d: %+v overlaps %+v", seed, routine[i], routine[i-1])
			}
		})
	}
}

func TestRoutineSnapshotHurriesWhenSomebodyWaitsForOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := &workMeter{encode: 100 * time.Millisecond}
		c, _ := startTimedCluster(t, w)
		defer keepWriting(c, strings.Repeat("x", 1<<10))()
		time.Sleep(8 * time.Second) // the first state check has ended
		for idle := w.spent.Load(); w.spent.Load() == idle; {
			time.Sleep(10 * time.Millisecond)
		}
		began := time.Now()
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
		require.Less(t, time.Since(began), 3*4*w.encode, "the running snapshot and the requested one take a pause at most")
	})
}
