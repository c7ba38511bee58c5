package server_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// awaitOutcome starts an asynchronous call and waits for its outcome.
func awaitOutcome(submit func(done server.Completion)) ([]byte, error) {
	done := make(resultChannel, 1)
	submit(done)
	a := <-done
	return a.result, a.err
}

type resultChannel chan callResult

type callResult struct {
	result []byte
	err    error
}

func (a resultChannel) Complete(result []byte, err error) { a <- callResult{result, err} }

// beginBackup returns the number of a new backup.
func (m *member) beginBackup(history bool) (uint64, error) {
	raw, err := awaitOutcome(func(done server.Completion) { m.server.SubmitBackup(group, history, done) })
	var opened wire.ClientBackup
	if err == nil {
		err = wire.DecodeClientValue(raw, &opened)
	}
	return opened.Backup, err
}

func (m *member) readBackup(number uint64, offset int) ([]byte, error) {
	return awaitOutcome(func(done server.Completion) { m.server.SubmitBackupRead(group, number, uint64(offset), done) })
}

// takeBackup takes a backup and reads all of it.
func (m *member) takeBackup(history bool) []byte {
	t := m.cluster.t
	t.Helper()
	number, err := m.beginBackup(history)
	require.NoError(t, err)
	var all []byte
	for {
		part, err := m.readBackup(number, len(all))
		require.NoError(t, err)
		if len(part) == 0 {
			return all
		}
		all = append(all, part...)
	}
}

// restoreCluster starts a one-server cluster from a backup.
func restoreCluster(t *testing.T, taken []byte, until raft.Index, change ...func(*cluster)) *cluster {
	t.Helper()
	c := newCluster(t, 1, change...)
	require.NoError(t, c.members[0].restore(taken, until))
	c.start().leader()
	return c
}

func (m *member) restore(taken []byte, until raft.Index) error {
	r, err := backup.NewReader(bytes.NewReader(taken))
	require.NoError(m.cluster.t, err)
	files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
	require.NoError(m.cluster.t, err)
	defer func() { require.NoError(m.cluster.t, files.Close()) }()
	return server.Restore(m.log, files, memnet.Address(m.id), r, until)
}

func TestBackupOfAnyServerHasEveryAcknowledgedWrite(t *testing.T) {
	slowtest.Mark(t)
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		for k := range 30 {
			c.propose(fmt.Sprint("before ", k))
			m := c.members[k%3]
			want := ledgerOf(c.leader().machine).dump()
			taken := m.takeBackup(false)
			info, err := backup.Check(bytes.NewReader(taken))
			require.NoError(t, err)
			require.Equal(t, m.id, info.Server)
			require.Equal(t, int64(len(taken)), info.Bytes)
			if k%10 == 9 {
				require.Equal(t, want, restoreCluster(t, taken, 0, kind).awaitSameState())
			}
		}
	})
}

func TestServersCanJoinARestoredCluster(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 3, kind).start()
		id, err := old.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = old.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "in a session"))
		require.NoError(t, err)
		old.propose("last")
		last := old.leader().status()
		c := restoreCluster(t, old.members[1].takeBackup(false), 0, kind)
		require.ErrorIs(t, func() error {
			_, err := c.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "in a session"))
			return err
		}(), server.ErrSessionExpired, "sessions do not survive a restore")
		two, three := c.join(2, raft.StoreID{2}), c.join(3, raft.StoreID{3})
		require.Equal(t, []raft.ServerID{1, 2, 3}, memberIDs(c.mustChange(addVoter(two), addVoter(three)).Voters))
		c.propose("new")
		st := c.leader().status()
		require.Greater(t, st.Commit, last.Commit)
		require.Greater(t, st.Term, last.Term)
		require.Greater(t, st.ClusterTime, last.ClusterTime)
		require.True(t, strings.HasPrefix(c.awaitSameState(), ledgerOf(old.leader().machine).dump()+"\n"))
		c.members[0].crash(0)
		c.propose("without the first")
		c.members[0].start()
		c.awaitSameState()
		want := []string{"in a session", "last", "new", "without the first"}
		require.Equal(t, want, ledgerOf(c.members[0].machine).commands())
	})
}

func TestBackupWithHistoryRestoresToAnyEntry(t *testing.T) {
	slowtest.Mark(t)
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 1, kind, withSnapshotLimits(1<<30, 1)).start()
		old.propose("first")
		require.NoError(t, old.members[0].server.TakeSnapshot(t.Context(), group))
		begin := old.members[0].status().Applied
		s := old.members[0].server
		kept, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		closed, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(kept, 1, 1, "in a session"))
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(kept, 1, 1, "in a session"))
		require.NoError(t, err)
		require.NoError(t, s.CloseSession(t.Context(), group, closed))
		two := old.join(2, raft.StoreID{2})
		old.mustChange(addVoter(two))
		old.propose("with two")
		require.NoError(t, old.members[0].server.TakeSnapshot(t.Context(), group))
		old.propose("last")
		all := strings.Split(old.awaitSameState(), "\n")
		taken := old.members[0].takeBackup(true)
		info, err := backup.Check(bytes.NewReader(taken))
		require.NoError(t, err)
		require.Equal(t, begin, info.Snapshot.Index, "the older snapshot")
		require.Equal(t, old.members[0].status().Commit, info.Last)
		for until := begin; until <= info.Last; until++ {
			var want []string
			for _, e := range all {
				var at raft.Index
				_, err := fmt.Sscan(e, &at)
				require.NoError(t, err)
				if at <= until {
					want = append(want, e)
				}
			}
			c := restoreCluster(t, taken, until, kind)
			require.Equal(t, strings.Join(want, "\n"), c.awaitSameState(), "until %d", until)
			_, err := c.leader().server.ProposeIn(t.Context(), sessionProposal(kept, 2, 1, "more"))
			require.ErrorIs(t, err, server.ErrSessionExpired)
			c.propose("new")
			for _, m := range c.members {
				m.stop()
			}
		}
		empty := newCluster(t, 1, kind)
		require.ErrorContains(t, empty.members[0].restore(taken, begin-1), "use another backup")
		require.ErrorContains(t, empty.members[0].restore(taken, info.Last+1), "use another backup")
	})
}

func TestBackupNeedsALeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		c.members[0].stop()
		c.members[1].stop()
		time.Sleep(5 * time.Second)
		_, err := c.members[2].beginBackup(false)
		require.ErrorIs(t, err, server.ErrNoLeader)
		require.ErrorContains(t, err, "which writes were acknowledged")
	})
}

func TestBackupIsReadInOrderAndTheLatestPartCanBeRepeated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		for k := range 5 {
			c.propose(fmt.Sprintf("%d %01000000d", k, 0))
		}
		m := c.members[0]
		number, err := m.beginBackup(false)
		require.NoError(t, err)
		first, err := m.readBackup(number, 0)
		require.NoError(t, err)
		again, err := m.readBackup(number, 0)
		require.NoError(t, err)
		require.Equal(t, first, again)
		time.Sleep(50 * time.Second)
		second, err := m.readBackup(number, len(first))
		require.NoError(t, err)
		require.NotEmpty(t, second)
		for range 3 { // newer snapshots cause the backup's file to be removed
			c.propose("more")
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		}
		third, err := m.readBackup(number, len(first)+len(second))
		require.NoError(t, err)
		require.NotEmpty(t, third)
		require.False(t, bytes.Equal(first, third), "the caller may keep a part")
		_, err = m.readBackup(number, 0)
		require.ErrorIs(t, err, server.ErrMalformed)
		_, err = m.readBackup(number, len(first)+len(second)+len(third))
		require.ErrorIs(t, err, server.ErrBackup, "a backup that was misread has ended")
	})
}

func TestIdleBackupExpires(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		m := c.members[0]
		for range 8 {
			_, err := m.beginBackup(false)
			require.NoError(t, err)
		}
		_, err := m.beginBackup(false)
		require.ErrorIs(t, err, server.ErrBusy)
		time.Sleep(time.Minute + time.Second)
		number, err := m.beginBackup(false)
		require.NoError(t, err)
		time.Sleep(time.Minute + time.Second)
		_, err = m.readBackup(number, 0)
		require.ErrorIs(t, err, server.ErrBackup)
		_, err = m.beginBackup(false) // Close must release this backup
		require.NoError(t, err)
	})
}

func TestRestoreRefusesAStoreInUseAndADamagedBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		taken := c.members[0].takeBackup(false)
		c.members[0].stop()
		require.ErrorContains(t, c.members[0].restore(taken, 0), "is not empty")
		for at := len(taken) - 1; at > 0; at -= 7 {
			m := newCluster(t, 1).members[0]
			damaged := bytes.Clone(taken)
			damaged[at] ^= 0x40
			r, err := backup.NewReader(bytes.NewReader(damaged))
			if err != nil {
				continue
			}
			files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
			require.NoError(t, err)
			require.ErrorIs(t, server.Restore(m.log, files, memnet.Address(m.id), r, 0), backup.ErrDamaged, "byte %d",
				at)
			require.NoError(t, files.Close())
		}
	})
}

func TestBackupWithHistoryOfAnUncompactedLogNeedsNoSnapshot(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 2, kind).start()
		for _, command := range []string{"a", "b", "c"} {
			old.propose(command)
		}
		want := old.awaitSameState()
		for _, m := range old.members {
			taken := m.takeBackup(true)
			info, err := backup.Check(bytes.NewReader(taken))
			require.NoError(t, err)
			require.Zero(t, info.Snapshot.Index)
			require.Equal(t, want, restoreCluster(t, taken, 0, kind).awaitSameState())
			c := restoreCluster(t, taken, 3, kind) // the leader's no-op and the upgrade entry precede the first command
			require.Equal(t, []string{"a"}, ledgerOf(c.leader().machine).commands())
			c.join(2, raft.StoreID{2})
			c.mustChange(addVoter(c.members[1]))
			c.propose("d")
			c.awaitSameState()
		}
	})
}

// The state machine can execute a committed entry before the server's status shows it. The backup must include that
// entry.
func TestBackupWithHistoryHasEveryAcknowledgedWrite(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		for k := range 40 {
			c.propose(fmt.Sprint(k))
			acknowledged := c.leader().status().Commit
			info, err := backup.Check(bytes.NewReader(c.members[k%3].takeBackup(true)))
			require.NoError(t, err)
			require.GreaterOrEqual(t, info.Last, acknowledged, "from server %d", k%3+1)
		}
	})
}

// limitedLog refuses saves that exceed persistentlog.SaveBytesMax.
type limitedLog struct{ persistentlog.PersistentLog }

func (l limitedLog) Save(updates []persistentlog.Update) error {
	size := 0
	for _, b := range updates[0].Blocks {
		size += b.Size()
	}
	if size > persistentlog.SaveBytesMax {
		return persistentlog.ErrBadUpdate
	}
	return l.PersistentLog.Save(updates)
}

func TestRestoreRespectsSaveBytesMax(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1).start()
		for range 7 {
			old.propose(string(make([]byte, persistentlog.SaveBytesMax/6)))
		}
		r, err := backup.NewReader(bytes.NewReader(old.members[0].takeBackup(true)))
		require.NoError(t, err)
		require.Zero(t, r.Info().Snapshot.Index, "the commands are in the backup's log")
		c := newCluster(t, 1)
		m := c.members[0]
		files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
		require.NoError(t, err)
		require.NoError(t, server.Restore(limitedLog{m.log}, files, memnet.Address(m.id), r, 0))
		require.NoError(t, files.Close())
		c.start()
		require.Equal(t, "8", c.propose("next"))
	})
}
