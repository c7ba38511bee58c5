package server_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// bytesAfterPointer returns the size of the entries that no snapshot or sync point covers.
func (m *member) bytesAfterPointer() (bytes int64) {
	st := m.status()
	if st.Snapshot+1 == st.Next {
		return 0
	}
	blocks, err := m.log.Blocks(group, st.Snapshot+1, st.Next, 1<<30)
	require.NoError(m.cluster.t, err)
	for _, b := range blocks {
		bytes += int64(b.Size())
	}
	return bytes
}

func TestRestartsOfADurableNeitherDelayNorHastenItsSnapshots(t *testing.T) {
	const limit, commandBytesMax = 20_000, 1000
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers, withSnapshotLimits(limit, limit)).start()
		m, highest := c.members[0], int64(0)
		for range 200 {
			before := m.status().Snapshot
			if random.IntN(6) == 0 {
				m.stopBy([]func(*server.Server) error{byClose, byKill}[random.IntN(2)])
				m.start()
			}
			c.propose(strings.Repeat("x", 1+random.IntN(commandBytesMax)))
			time.Sleep(time.Second)
			if m.status().Snapshot != before {
				require.Greater(t, highest, int64(limit*3/4), "the snapshot is early")
			}
			highest = m.bytesAfterPointer()
			require.Less(t, highest, int64(limit*5/4), "the snapshot is late")
		}
		require.Greater(t, m.status().First, m.status().Next/4)
	})
}

func TestRestartsDoNotDelaySyncPoints(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers, withSnapshotLimits(5000, 5000)).start()
		m := c.members[0]
		for range 10 {
			c.propose(strings.Repeat("x", 3000))
			m.stop()
			m.start()
			c.leader()
			time.Sleep(time.Second)
			require.Less(t, m.bytesAfterPointer(), int64(5000))
		}
		require.Greater(t, m.status().First, m.status().Next/2)
	})
}

// watchedLog counts the reads of entries, and fails those that begin below damagedBefore.
type watchedLog struct {
	persistentlog.PersistentLog
	reads         *atomic.Int64
	damagedBefore raft.Index
}

func (l watchedLog) Blocks(g raft.GroupID, from, to raft.Index, bytesMax int) ([]raft.Block, error) {
	l.reads.Add(1)
	if from < l.damagedBefore {
		return nil, fmt.Errorf("%w: entry %d", persistentlog.ErrDamaged, from)
	}
	return l.PersistentLog.Blocks(g, from, to, bytesMax)
}

func TestDamagedOldEntryDoesNotStopTheStartOfADurable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		for range 10 {
			c.propose("before")
		}
		m := c.members[0]
		m.stop()
		c.options = func(o *server.Options) { o.Log = watchedLog{o.Log, new(atomic.Int64), 5} }
		m.start()
		time.Sleep(time.Minute)
		require.Equal(t, "11", c.propose("after"))
		require.NoError(t, m.server.Err())
	})
}

func TestStartOfSeveralDurablesSamplesEachLogOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const groups, commands = 10, 20
		c, reads := newGroupCluster(t, 1, groups, server.GroupOptions{}), new(atomic.Int64)
		disks := make([]ledgerStorage, groups+1)
		c.machineOf = func(_ *member, id raft.GroupID) statemachine.StateMachine { return &durableLedger{disk: &disks[id]} }
		c.wrap = func(_ *member, o *server.Options) { o.Log = watchedLog{o.Log, reads, 0} }
		c.startAll()
		time.Sleep(time.Minute)
		m, entries := c.members[0], int64(0)
		for id := raft.GroupID(1); id <= groups; id++ {
			c.write(id, commands, 16)
			st, _ := m.server.GroupStatus(id)
			entries += int64(st.Next - st.First)
		}
		m.stop()
		reads.Store(0)
		c.startAll()
		time.Sleep(time.Minute)
		// A short log is sampled at each entry, and a start reads a few more.
		require.InDelta(t, entries, reads.Load(), 4*groups)
	})
}
