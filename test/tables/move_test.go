package tables

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

type withMap struct {
	Old  map[int]bool
	Rows oarlock.Table[int, bool]
}

type withoutMap struct {
	_    struct{} `oarlock:"dropped=Old"`
	Rows oarlock.Table[int, bool]
}

type moveStep struct {
	Action string
	Key    int
}

var (
	mover = oarlock.NewModel(&withMap{Old: map[int]bool{}}, func(s *withMap, _ oarlock.Entry, step moveStep) (bool, error) {
		switch {
		case step.Action == "put in the map":
			s.Old[step.Key] = true
		case step.Action == "put" || s.Old[step.Key]:
			s.Rows.Put(step.Key, true)
			delete(s.Old, step.Key)
		}
		return true, nil
	}).NotAtomic()
	dropper = oarlock.NewModel(&withoutMap{}, func(s *withoutMap, _ oarlock.Entry, step moveStep) (bool, error) {
		if step.Action == "put" {
			s.Rows.Put(step.Key, true)
		}
		return true, nil
	})
	allRows = oarlock.NewQuery(dropper, "rows", func(s *withoutMap, _ struct{}) (map[int]bool, error) {
		return maps.Collect(s.Rows.All()), nil
	})
)

// A build is a model's machine that counts as a program of its own, although all run in this process.
type build struct {
	modelMachine
	number uint64
}

func (b build) Build() uint64 { return b.number }

// replicaOf sends queries to one server.
type replicaOf struct{ server *server.Server }

func (r replicaOf) Query(ctx context.Context, query []byte, consistency ...oarlock.Consistency) ([]byte, error) {
	return r.server.Query(ctx, raft.DefaultGroup, query, consistency...)
}

// checkTime is enough virtual time for an election, a state check and an activation.
const checkTime = 10 * time.Second

// A move is a cluster whose map moves into a table.
type move struct {
	*servertest.Cluster
	t        *testing.T
	random   *rand.Rand
	dropsMap bool         // selects the program of the next start
	want     map[int]bool // the acknowledged rows
	keys     int
}

func (m *move) machine(raft.ServerID) statemachine.StateMachine {
	machine, number := mover.New(), uint64(1)
	if m.dropsMap {
		machine, number = dropper.New(), 2
	}
	return build{machine.(modelMachine), number}
}

func (m *move) chance() bool { return m.random.IntN(2) == 0 }

func (m *move) propose(action string, key int) {
	_, err := mover.Propose(m.t.Context(), m, moveStep{action, key})
	require.NoError(m.t, err)
	if action != "put in the map" {
		m.want[key] = true
	}
}

func (m *move) add(action string) {
	m.keys++
	m.propose(action, m.keys)
}

// isStopped reports whether a server has proof that rows are lost, and so refuses commands.
func (m *move) isStopped() bool {
	return slices.ContainsFunc(m.IDs(), func(id raft.ServerID) bool {
		status := m.Server(id).Status()
		return status.Groups[0].Checks.Quarantined || strings.Contains(fmt.Sprint(status.Troubles), "rejects commands")
	})
}

// putAndSettle adds a row, unless the release has stopped.
func (m *move) putAndSettle() {
	if !m.isStopped() {
		m.add("put")
		require.NoError(m.t, m.Settle(m.t.Context()))
	}
}

func (m *move) snapshot() {
	require.NoError(m.t, m.Settle(m.t.Context()))
	for _, id := range m.IDs() {
		require.NoError(m.t, m.Server(id).TakeSnapshot(m.t.Context(), raft.DefaultGroup))
	}
}

func (m *move) dismiss() {
	_, err := m.Client().Check(m.t.Context(), server.CheckDismiss)
	require.NoError(m.t, err)
	time.Sleep(checkTime)
}

// restart stops the given servers together, by a crash if they are in crashed, and starts them again.
func (m *move) restart(ids, crashed []raft.ServerID) {
	for _, id := range ids {
		if slices.Contains(crashed, id) {
			require.NoError(m.t, m.Crash(id))
		} else {
			require.NoError(m.t, m.Stop(id))
		}
	}
	for _, id := range ids {
		require.NoError(m.t, m.Start(id))
	}
	time.Sleep(checkTime)
}

func (m *move) isMapActive() bool {
	status, err := m.Client().Upgrade(m.t.Context(), server.UpgradeShow)
	require.NoError(m.t, err)
	isActive := slices.ContainsFunc(status.PendingItems, func(c server.UpgradeChange) bool { return strings.HasPrefix(c.Item, "state.Old ") })
	require.Equal(m.t, isActive, len(status.Blockers) > 0)
	return isActive
}

// fillAndMove leaves the move in the log alone, unless the result is true.
func (m *move) fillAndMove() (hasSnapshot bool) {
	for range 3 {
		m.add("put in the map")
	}
	time.Sleep(checkTime) // The map has been in service before its move.
	if m.chance() {
		m.snapshot()
	}
	for key := range 2 + m.random.IntN(2) { // With a key left in the map, the programs' whole states differ.
		m.propose("move", 1+key)
	}
	if hasSnapshot = m.chance(); hasSnapshot {
		m.snapshot()
	}
	return hasSnapshot
}

// release starts the program without the map. It reports whether every crashed server had a way to compare its rows.
func (m *move) release(crashed []raft.ServerID) (isComparable bool) {
	m.dropsMap = true
	batches := slices.Collect(slices.Chunk(m.IDs(), []int{1, len(m.IDs())}[m.random.IntN(2)]))
	isChecked := m.random.IntN(4) == 0
	for _, batch := range batches {
		m.putAndSettle()
		if isChecked {
			time.Sleep(checkTime)
		}
		m.restart(batch, crashed)
	}
	return isChecked || len(batches) > 1
}

func (m *move) run() {
	hasSnapshot := m.fillAndMove()
	crashed := slices.DeleteFunc(m.IDs(), func(raft.ServerID) bool { return m.random.IntN(3) == 0 })
	isComparable := m.release(crashed)
	if m.isMapActive() {
		require.False(m.t, len(crashed) == 0 || hasSnapshot && isComparable, "a correct release waits")
		require.False(m.t, hasSnapshot && m.isStopped(), "a correct release has stopped a server")
		m.putAndSettle()
		if m.chance() {
			m.restart(m.IDs(), crashed[m.random.IntN(2):])
			require.True(m.t, hasSnapshot || m.isMapActive(), "a restart has ended the wait")
		}
		if hasSnapshot {
			m.dismiss()
		} else {
			m.goBackAndRepeat()
		}
	}
	require.False(m.t, m.isMapActive())
	for _, id := range m.IDs() {
		got, err := allRows.Ask(m.t.Context(), replicaOf{m.Server(id)}, struct{}{})
		require.NoError(m.t, err)
		require.Equal(m.t, m.want, got, "server %d", id)
	}
}

func (m *move) goBackAndRepeat() {
	m.dropsMap = false
	m.restart(m.IDs(), nil)
	m.dismiss()
	m.snapshot()
	m.dropsMap = true
	m.restart(m.IDs(), m.IDs())
}

func TestMovedRowsSurviveTheReleaseThatDropsTheirMap(t *testing.T) {
	seed := testcluster.Seed(t)
	count := 10 * *histories
	if testing.Short() {
		count = 3
	}
	for history := range count {
		t.Run(fmt.Sprint(history), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				m := &move{t: t, random: rand.New(rand.NewPCG(seed, uint64(history))), want: map[int]bool{}}
				m.Cluster = servertest.Start(t, servertest.Options{Machine: m.machine, Servers: 1 + history%3, Seed: m.random.Uint64()})
				m.run()
			})
		})
	}
}
