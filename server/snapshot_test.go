package server_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// withSnapshotLimits sets how many bytes of log trigger a snapshot, and how many are retained.
func withSnapshotLimits(logBytes, keepBytes int64) func(*cluster) {
	return func(c *cluster) {
		c.options = func(o *server.Options) {
			o.TailBytesMax = 1000
			o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = logBytes, keepBytes
		}
	}
}

func (m *member) status() server.GroupStatus {
	st, _ := m.server.GroupStatus(group)
	return st
}

// snapshotIndexes returns the indexes of a member's snapshots, newest first.
func (m *member) snapshotIndexes() []raft.Index {
	metas, err := m.files.List(group)
	require.NoError(m.cluster.t, err)
	var all []raft.Index
	for _, meta := range metas {
		all = append(all, meta.Index)
	}
	return all
}

func TestLogSizeTriggersSnapshotsAndTwoAreKept(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, withSnapshotLimits(10_000, 1), kind).start()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
		}
		m := c.members[0]
		time.Sleep(time.Second)
		list := m.snapshotIndexes()
		require.Len(t, list, 2)
		require.Equal(t, list[0], m.status().Snapshot)
		require.Equal(t, list[1]+1, m.status().First, "the log is compacted through the older of the two")
		before := c.awaitSameState()
		m.crash(0)
		m.start()
		c.leader()
		require.Equal(t, before, c.awaitSameState())
	})
}

func TestTakeSnapshotReturnsWhenItIsDurable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		id, err := c.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		result, err := c.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.NoError(t, err)
		c.awaitSameState()
		for _, m := range c.members {
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			require.Equal(t, []raft.Index{m.status().Snapshot}, m.snapshotIndexes())
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group), "nothing new")
			require.Len(t, m.snapshotIndexes(), 1)
		}
		for _, m := range c.members {
			m.crash(0)
		}
		for _, m := range c.members {
			m.start()
		}
		again, err := c.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.NoError(t, err, "sessions travel in snapshots")
		require.Equal(t, result, again)
		c.awaitSameState()
		require.Equal(t, []string{"a"}, ledgerOf(c.members[0].machine).commands())
	})
}

func TestFollowerBehindTheCompactedLogGetsASnapshot(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, withSnapshotLimits(10_000, 1), kind).start()
		c.propose("first")
		away := c.others(c.leader())[0]
		away.stop()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
			if k%30 == 29 {
				time.Sleep(time.Second) // virtual time stands still during file I/O, so let the snapshots finish
			}
		}
		require.Greater(t, c.leader().status().First, raft.Index(10))
		away.start()
		c.awaitSameState()
		require.Len(t, ledgerOf(away.machine).commands(), 101)
		require.Greater(t, away.status().First, raft.Index(10), "its log begins behind the snapshot")
		c.propose("last")
		before := c.awaitSameState()
		away.crash(0)
		away.start()
		require.Equal(t, before, c.awaitSameState())
	})
}

func TestDamagedSnapshotFallsBackToTheOlderOneAndTheLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSnapshotLimits(10_000, 1)).start()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
		}
		time.Sleep(time.Second)
		before := c.awaitSameState()
		m := c.members[0]
		newest := m.snapshotIndexes()[0]
		m.stop()
		damageSnapshot(t, m.dir, newest)
		m.start()
		c.leader()
		require.Equal(t, before, c.awaitSameState())
		time.Sleep(time.Second)
		require.Greater(t, m.snapshotIndexes()[0], newest, "a sound one takes its place")
	})
}

func TestCompactionKeepsTheIntactSnapshotInsteadOfADamagedOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSnapshotLimits(10_000, 1)).start()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
		}
		time.Sleep(time.Second)
		before := c.awaitSameState()
		m := c.members[0]
		for range 3 { // each round damages the newest snapshot, and the restart falls back and takes a new one
			newest := m.snapshotIndexes()[0]
			m.stop()
			damageSnapshot(t, m.dir, newest)
			m.start()
			c.leader()
			require.Equal(t, before, c.awaitSameState())
			time.Sleep(time.Second)
			list := m.snapshotIndexes()
			require.Len(t, list, 2)
			require.Greater(t, list[0], newest)
			require.NotContains(t, list, newest)
		}
	})
}

// damageSnapshot flips a bit in the middle of a snapshot's file.
func damageSnapshot(t *testing.T, dir string, index raft.Index) {
	t.Helper()
	found := 0
	require.NoError(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasPrefix(filepath.Base(path), fmt.Sprintf("%016x-", uint64(index))) {
			return err
		}
		found++
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		b[len(b)/2] ^= 1
		return os.WriteFile(path, b, 0o600)
	}))
	require.Equal(t, 1, found)
}

func TestSingleServerWithoutAnIntactSnapshotStops(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSnapshotLimits(10_000, 1)).start()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
		}
		time.Sleep(time.Second)
		m := c.members[0]
		list := m.snapshotIndexes()
		m.stop()
		for _, index := range list {
			damageSnapshot(t, m.dir, index)
		}
		m.start()
		<-m.server.Done()
		require.ErrorContains(t, m.server.Err(), "only voter")
		_, err := m.server.Propose(t.Context(), group, []byte("x"))
		require.ErrorIs(t, err, server.ErrFenced)
	})
}

func TestFollowerWithoutAnIntactSnapshotFetchesTheLeaders(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSnapshotLimits(10_000, 1)).start()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
		}
		before := c.awaitSameState()
		time.Sleep(time.Second)
		m := c.others(c.leader())[0]
		list := m.snapshotIndexes()
		require.NotEmpty(t, list)
		m.stop()
		for _, index := range list {
			damageSnapshot(t, m.dir, index)
		}
		m.start()
		require.Equal(t, before, c.awaitSameState())
		require.NoError(t, m.status().NoSnapshot)
	})
}

// A leader reads its own snapshot only to restore it or to compact. So a follower that fetches the snapshot may be the
// first to find damage.
func TestLeaderReplacesADamagedSnapshotThatAFollowerNeeds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSnapshotLimits(10_000, 1)).start()
		c.propose("first")
		away := c.others(c.leader())[0]
		away.stop()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
			if k%30 == 29 {
				time.Sleep(time.Second) // virtual time stands still during file I/O, so let the snapshots finish
			}
		}
		leader := c.leader()
		c.propose("last") // an entry after the snapshot
		damageSnapshot(t, leader.dir, leader.status().Snapshot)
		away.start()
		c.awaitSameState()
		require.Len(t, ledgerOf(away.machine).commands(), 102)
	})
}

func TestSnapshotErrorDoesNotStopTheReplica(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		l := ledgerOf(c.members[0].machine)
		l.mu.Lock()
		l.snapshotErr = errors.New("not now")
		l.mu.Unlock()
		require.ErrorContains(t, c.members[0].server.TakeSnapshot(t.Context(), group), "not now")
		l.mu.Lock()
		l.snapshotErr = nil
		l.mu.Unlock()
		require.Equal(t, "2", c.propose("b"))
		require.NoError(t, c.members[0].server.TakeSnapshot(t.Context(), group))
	})
}

func TestFailedSnapshotLeavesTheStatusOfAnIdleServerOnceItsCauseIsGone(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		c.propose("a")
		m := c.members[0]
		fail := func(why error) {
			l := ledgerOf(m.machine)
			l.mu.Lock()
			defer l.mu.Unlock()
			l.snapshotErr = why
		}
		fail(errors.New("not now"))
		require.Error(t, m.server.TakeSnapshot(t.Context(), group))
		time.Sleep(2 * time.Minute)
		require.Contains(t, m.problems(), "not now")
		fail(nil)
		time.Sleep(2 * time.Minute)
		require.Empty(t, m.problems())
	})
}

// requestSnapshot asks for a snapshot as a client does, and returns its index.
func (m *member) requestSnapshot() (raft.Index, error) {
	raw, err := awaitOutcome(func(done server.Completion) { m.server.SubmitSnapshot(group, done) })
	if err != nil {
		return 0, err
	}
	var taken wire.ClientSnapshot
	return raft.Index(taken.Index), wire.DecodeClientValue(raw, &taken)
}

func TestSubmitSnapshotReturnsTheIndexOrTheFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		m := c.members[0]
		l := ledgerOf(m.machine)
		fail := func(why error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.snapshotErr = why
		}
		fail(errors.New("not now"))
		_, err := m.requestSnapshot()
		require.ErrorIs(t, err, server.ErrSnapshot)
		require.ErrorContains(t, err, "not now")
		fail(nil)
		index, err := m.requestSnapshot()
		require.NoError(t, err)
		require.Equal(t, m.snapshotIndexes()[0], index)
		require.NoError(t, filepath.WalkDir(m.dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			info, err := entry.Info()
			if err != nil || info.Size() == 0 {
				return err
			}
			return os.WriteFile(path, make([]byte, info.Size()), 0o600)
		}))
		_, err = m.requestSnapshot()
		require.ErrorIs(t, err, server.ErrSnapshot)
		require.ErrorIs(t, err, persistentlog.ErrDamaged)
		require.NotContains(t, err.Error(), "nothing was executed")
	})
}
