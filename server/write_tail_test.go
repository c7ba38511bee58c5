package server_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestTailDropsEntriesThatNoFollowerNeeds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		c.propose("first")
		c.awaitSameState()
		c.isolate(c.others(leader)[0])
		for range 60 {
			_, err := leader.server.Propose(t.Context(), group, make([]byte, 100<<10))
			require.NoError(t, err)
		}
		require.Greater(t, leader.status().TailBytes, int64(6000<<10), "a follower lacks them")
		time.Sleep(2 * electionTimeoutMax) // the follower becomes unreachable
		require.Less(t, leader.status().TailBytes, int64(4300<<10), "it is unreachable")
		c.net.Heal()
		c.awaitSameState()
		for _, m := range c.members {
			require.InDelta(t, 4196<<10, m.status().TailBytes, 100<<10, "server %d", m.id)
		}
	})
}

// gatedLog is a log whose saves block while its gate is shut.
type gatedLog struct {
	persistentlog.PersistentLog
	gate chan struct{} // holds a token while the gate is open
}

func newGatedLog() *gatedLog {
	l := &gatedLog{gate: make(chan struct{}, 1)}
	l.open()
	return l
}

func (l *gatedLog) shut() { <-l.gate }
func (l *gatedLog) open() { l.gate <- struct{}{} }

func (l *gatedLog) Save(updates []persistentlog.Update) error {
	l.shut()
	defer l.open()
	return l.PersistentLog.Save(updates)
}

// countingClock counts the calls to Now, of which every turn makes one. It panics to stop a replica that never becomes
// idle.
type countingClock struct {
	start time.Time
	calls atomic.Int64
}

const clockCallsMax = 100_000

func (c *countingClock) Now() time.Duration {
	if c.calls.Add(1) > clockCallsMax {
		panic("the replicas turn and turn and do nothing")
	}
	return time.Hour + time.Since(c.start)
}

func (c *countingClock) NewTimer(d time.Duration) (<-chan time.Time, func() bool) {
	t := time.NewTimer(d)
	return t.C, t.Stop
}

// newSmallTailCluster starts one server with two groups. Their shared tail budget holds one and a half commands.
func newSmallTailCluster(t *testing.T) (m *member, log *gatedLog, clock *countingClock) {
	log, clock = newGatedLog(), &countingClock{start: time.Now()}
	c := newCluster(t, 1, func(c *cluster) {
		c.options = func(o *server.Options) {
			log.PersistentLog = o.Log
			o.Log, o.Clock, o.TailBytesMax = log, clock, 30_000
		}
	}).start()
	m = c.members[0]
	require.NoError(t, m.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: c.initialMembers()}))
	for id := range raft.GroupID(2) {
		for m.server.Barrier(t.Context(), id+1) != nil {
			time.Sleep(10 * time.Millisecond)
		}
		_, err := m.server.Upgrade(t.Context(), id+1, server.UpgradeShow) // commands wait until a new group is finalized
		require.NoError(t, err)
	}
	return m, log, clock
}

func TestGroupsWithUnsavedTailsDoNotWakeEachOtherForever(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, log, clock := newSmallTailCluster(t)
		log.shut()
		answers := make(chan error, 2)
		for id := range raft.GroupID(2) {
			m.server.Submit(server.Proposal{Group: id + 1, Kind: raft.KindCommand, Command: make([]byte, 20_000)}, completion(func(_ []byte, err error) { answers <- err }))
		}
		time.Sleep(10 * time.Millisecond)
		require.Greater(t, m.server.Status().TailBytes, int64(40_000), "what is not saved stays, whatever it costs")
		require.Less(t, clock.calls.Load(), int64(1000))
		log.open()
		require.NoError(t, <-answers)
		require.NoError(t, <-answers)
	})
}

func TestGroupEvictsItsTailForAnotherGroup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, _, _ := newSmallTailCluster(t)
		_, err := m.server.Propose(t.Context(), 1, make([]byte, 28_000))
		require.NoError(t, err)
		st, _ := m.server.GroupStatus(1)
		require.Greater(t, st.TailBytes, int64(28_000), "no other group needed the memory")
		// Group 2 stays below its share of the budget, so group 1 must evict its block.
		for range 3 {
			_, err = m.server.Propose(t.Context(), 2, make([]byte, 4000))
			require.NoError(t, err)
		}
		time.Sleep(10 * time.Millisecond)
		st, _ = m.server.GroupStatus(1)
		require.Less(t, st.TailBytes, int64(15_000))
		require.LessOrEqual(t, m.server.Status().TailBytes, int64(30_000))
	})
}
