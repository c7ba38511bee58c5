package server_test

import (
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// timedLedger is a ledger whose commands and snapshots take a fixed amount of virtual time.
type timedLedger struct {
	ledger
	apply, write time.Duration
	taken        *captureTimes
}

// captureTimes records when snapshots were captured.
type captureTimes struct {
	mu sync.Mutex
	at []time.Time
}

func (c *captureTimes) add() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.at = append(c.at, time.Now())
}

func (c *captureTimes) times() []time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.at)
}

func (p *timedLedger) Apply(e statemachine.Entry) []byte {
	time.Sleep(p.apply)
	return p.ledger.Apply(e)
}

// AllowsEmptySnapshots keeps trials out of the snapshots that the tests count.
func (*timedLedger) AllowsEmptySnapshots() bool { return true }

func (p *timedLedger) Snapshot() (statemachine.Snapshot, error) {
	p.taken.add()
	image, err := p.ledger.Snapshot()
	return timedImage{image, p.write}, err
}

type timedImage struct {
	statemachine.Snapshot
	write time.Duration
}

func (i timedImage) WriteTo(w io.Writer) (int64, error) {
	time.Sleep(i.write)
	return i.Snapshot.WriteTo(w)
}

// withTimedLedgers selects machines that need the time apply for a command, and the time write for a snapshot.
func withTimedLedgers(apply, write time.Duration) (taken *captureTimes, kind func(*cluster)) {
	taken = new(captureTimes)
	return taken, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return &timedLedger{apply: apply, write: write, taken: taken} }
		c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 0 } // selects the default
	}
}

func TestSnapshotsLimitTheReplayTimeAfterARestart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, slow := withTimedLedgers(10*time.Millisecond, 10*time.Millisecond)
		c := newCluster(t, 1, slow).start()
		for k := range 1000 { // 10 s of work, but far less than a MiB of log
			c.propose(fmt.Sprint(k))
		}
		m := c.members[0]
		m.crash(0)
		m.start()
		began := time.Now()
		c.leader()
		require.Less(t, time.Since(began), 2*time.Second)
		require.Len(t, ledgerOf(m.machine).commands(), 1000)
		require.EqualValues(t, 1, m.status().First, "the log stays")
	})
}

func TestSnapshotsTakeAtMostATenthOfTheTime(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		taken, slow := withTimedLedgers(10*time.Millisecond, time.Second)
		c := newCluster(t, 1, slow, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = 5000, 1<<20 }
		}).start()
		for k := range 5000 { // both the replay time and the log size would trigger snapshots more often
			c.propose(fmt.Sprint(k))
		}
		times := taken.times()[1:] // the first one has captured the empty state
		require.Greater(t, len(times), 3)
		for k := range len(times) - 1 {
			require.GreaterOrEqual(t, times[k+1].Sub(times[k]), 10*time.Second-10*time.Millisecond) // a capture may wait for a command
		}
	})
}

func TestPostponedSnapshotIsTakenWithoutMoreCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		taken, slow := withTimedLedgers(10*time.Millisecond, time.Second)
		c := newCluster(t, 1, slow).start()
		for k := range 350 {
			c.propose(fmt.Sprint(k))
		}
		require.Len(t, taken.times(), 2, "the empty state, and one snapshot")
		time.Sleep(12 * time.Second)
		require.Len(t, taken.times(), 3)
		require.Equal(t, c.members[0].status().Applied, c.members[0].status().Snapshot)
		time.Sleep(time.Minute)
		require.Len(t, taken.times(), 3, "nothing was executed since")
	})
}

func TestBrieflyStoppedServerCatchesUpFromTheLog(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		_, slow := withTimedLedgers(10*time.Millisecond, time.Millisecond)
		c := newCluster(t, 3, slow).start()
		c.propose("first")
		away := c.others(c.leader())[0]
		away.stop()
		for k := range 1500 {
			c.propose(fmt.Sprint(k))
		}
		require.Greater(t, c.leader().status().Snapshot, raft.Index(1000))
		away.start()
		events := away.server.Events(1000)
		defer events.Close()
		time.Sleep(20 * time.Second) // the server executes the entries that it missed
		c.awaitSameState()
		for len(events.Events()) > 0 {
			require.NotEqual(t, server.EventInstalled, (<-events.Events()).Kind)
		}
		require.EqualValues(t, 1, away.status().First)
	})
}

func TestRetentionCountsEntriesOfEarlierProcessRuns(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSnapshotLimits(20_000, 100_000)).start()
		m := c.members[0]
		for run := range 6 { // each run writes less than SnapshotKeepBytes
			for k := range 50 {
				c.propose(fmt.Sprintf("%d %d %01000d", run, k, 0))
			}
			time.Sleep(time.Second) // virtual time stands still during file I/O, so let the snapshots finish
			st := m.status()
			if run == 0 {
				require.EqualValues(t, 1, st.First)
			}
			require.LessOrEqual(t, st.Next-st.First, raft.Index(160), "run %d", run)
			m.stop()
			m.start()
		}
		st := m.status()
		require.Greater(t, st.First, raft.Index(100))
		require.GreaterOrEqual(t, st.Next-st.First, raft.Index(90))
	})
}
