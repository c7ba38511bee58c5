package server_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// outcomeOf waits for the answer of a call that does not.
func outcomeOf(submit func(done server.Completion)) ([]byte, error) {
	done := make(answered, 1)
	submit(done)
	a := <-done
	return a.result, a.err
}

type answered chan callResult

type callResult struct {
	result []byte
	err    error
}

func (a answered) Complete(result []byte, err error) { a <- callResult{result, err} }

// beginBackup returns the number of a new backup.
func (m *member) beginBackup(history bool) (uint64, error) {
	raw, err := outcomeOf(func(done server.Completion) { m.server.SubmitBackup(group, history, done) })
	var opened wire.ClientBackup
	if err == nil {
		err = wire.DecodeClientValue(raw, &opened)
	}
	return opened.Backup, err
}

func (m *member) readBackup(number uint64, offset int) ([]byte, error) {
	return outcomeOf(func(done server.Completion) { m.server.SubmitBackupRead(group, number, uint64(offset), done) })
}

// backup takes a whole one.
func (m *member) backup(history bool) []byte {
	t := m.c.t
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

// restored starts a cluster of one server from a backup.
func restored(t *testing.T, taken []byte, until raft.Index, change ...func(*cluster)) *cluster {
	t.Helper()
	c := newCluster(t, 1, change...)
	require.NoError(t, c.members[0].restore(taken, until))
	c.start().leader()
	return c
}

func (m *member) restore(taken []byte, until raft.Index) error {
	r, err := backup.NewReader(bytes.NewReader(taken))
	require.NoError(m.c.t, err)
	files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
	require.NoError(m.c.t, err)
	defer func() { require.NoError(m.c.t, files.Close()) }()
	return server.Restore(m.log, files, memnet.Address(m.id), r, until)
}

func TestBackupOfAnyServerHasEveryAcknowledgedWrite(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		for k := range 30 {
			c.propose(fmt.Sprint("before ", k))
			m := c.members[k%3]
			want := machineOf(c.leader().machine).all()
			taken := m.backup(false)
			info, err := backup.Check(bytes.NewReader(taken))
			require.NoError(t, err)
			require.Equal(t, m.id, info.Server)
			require.Equal(t, int64(len(taken)), info.Bytes)
			if k%10 == 9 {
				require.Equal(t, want, restored(t, taken, 0, kind).agree())
			}
		}
	})
}

func TestServersJoinTheOneThatWasRestored(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 3, kind).start()
		id, err := old.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = old.leader().server.ProposeIn(t.Context(), in(id, 1, 1, "in a session"))
		require.NoError(t, err)
		old.propose("last")
		last := old.leader().status()
		c := restored(t, old.members[1].backup(false), 0, kind)
		require.ErrorIs(t, func() error {
			_, err := c.leader().server.ProposeIn(t.Context(), in(id, 1, 1, "in a session"))
			return err
		}(), server.ErrSessionExpired, "sessions do not survive a restore")
		two, three := c.join(2, raft.StoreID{2}), c.join(3, raft.StoreID{3})
		require.Equal(t, []raft.ServerID{1, 2, 3}, ids(c.changed(voter(two), voter(three)).Voters))
		c.propose("new")
		st := c.leader().status()
		require.Greater(t, st.Commit, last.Commit)
		require.Greater(t, st.Term, last.Term)
		require.Greater(t, st.ClusterTime, last.ClusterTime)
		require.True(t, strings.HasPrefix(c.agree(), machineOf(old.leader().machine).all()+"\n"))
		c.members[0].crash(0)
		c.propose("without the first")
		c.members[0].start()
		c.agree()
		want := []string{"in a session", "last", "new", "without the first"}
		require.Equal(t, want, machineOf(c.members[0].machine).commands())
	})
}

func TestBackupWithHistoryRestoresEveryStateInBetween(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 1, kind, snapshots(1<<30, 1)).start()
		old.propose("first")
		require.NoError(t, old.members[0].server.TakeSnapshot(t.Context(), group))
		begin := old.members[0].status().Applied
		s := old.members[0].server
		kept, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		closed, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), in(kept, 1, 1, "in a session"))
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), in(kept, 1, 1, "in a session"))
		require.NoError(t, err)
		require.NoError(t, s.CloseSession(t.Context(), group, closed))
		two := old.join(2, raft.StoreID{2})
		old.changed(voter(two))
		old.propose("with two")
		require.NoError(t, old.members[0].server.TakeSnapshot(t.Context(), group))
		old.propose("last")
		all := strings.Split(old.agree(), "\n")
		taken := old.members[0].backup(true)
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
			c := restored(t, taken, until, kind)
			require.Equal(t, strings.Join(want, "\n"), c.agree(), "until %d", until)
			_, err := c.leader().server.ProposeIn(t.Context(), in(kept, 2, 1, "more"))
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

func TestBackupIsReadPartByPartAndTheLatestOneAgain(t *testing.T) {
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
		for range 3 { // others are taken meanwhile, and older files removed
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

func TestBackupThatNobodyReadsEnds(t *testing.T) {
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
		_, err = m.beginBackup(false) // it is closed with the server
		require.NoError(t, err)
	})
}

func TestRestoreRefusesAStoreInUseAndADamagedBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		taken := c.members[0].backup(false)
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

func TestBackupWithHistoryBeginsWithTheFirstEntryIfTheLogDoes(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		old := newCluster(t, 2, kind).start()
		for _, command := range []string{"a", "b", "c"} {
			old.propose(command)
		}
		want := old.agree()
		for _, m := range old.members {
			taken := m.backup(true)
			info, err := backup.Check(bytes.NewReader(taken))
			require.NoError(t, err)
			require.Zero(t, info.Snapshot.Index)
			require.Equal(t, want, restored(t, taken, 0, kind).agree())
			c := restored(t, taken, 2, kind)
			require.Equal(t, []string{"a"}, machineOf(c.leader().machine).commands())
			c.join(2, raft.StoreID{2})
			c.changed(voter(c.members[1]))
			c.propose("d")
			c.agree()
		}
	})
}

// A state machine may have executed what the leader had committed before its server's status says so.
func TestBackupWithHistoryEndsNoEarlierThanWhatWasAcknowledged(t *testing.T) {
	everyKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		for k := range 40 {
			c.propose(fmt.Sprint(k))
			acknowledged := c.leader().status().Commit
			info, err := backup.Check(bytes.NewReader(c.members[k%3].backup(true)))
			require.NoError(t, err)
			require.GreaterOrEqual(t, info.Last, acknowledged, "from server %d", k%3+1)
		}
	})
}

// limitedLog refuses saves above the size that the interface promises.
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

func TestRestoreKeepsToTheLimitOfASave(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1).start()
		for range 7 {
			old.propose(string(make([]byte, persistentlog.SaveBytesMax/6)))
		}
		r, err := backup.NewReader(bytes.NewReader(old.members[0].backup(true)))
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
