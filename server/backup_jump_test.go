package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// lineage is the oracle for a series of clusters, each restored from a backup of an earlier one. It plays the outside
// system that has seen all their fencing tokens.
type lineage struct {
	t       *testing.T
	random  *rand.Rand
	kind    func(*cluster)
	backups []lineageBackup
	term    raft.Term
	index   raft.Index
}

type lineageBackup struct {
	file    []byte
	state   string // the executed commands, each after its index
	session uint64 // a session that was open
}

// use runs commands, restarts and snapshots on a cluster, and takes backups of every kind in between.
func (l *lineage) use(c *cluster) {
	session, err := c.leader().server.OpenSession(l.t.Context(), group)
	require.NoError(l.t, err)
	for step := range 6 {
		c.propose(fmt.Sprint("c", l.random.IntN(100)))
		switch m := c.leader(); l.random.IntN(4) {
		case 0:
			m.crash(l.random.Uint64())
			m.start()
		case 1:
			require.NoError(l.t, m.server.TakeSnapshot(l.t.Context(), group))
		}
		if m := c.leader(); step%3 == 1 {
			l.backups = append(l.backups, lineageBackup{state: c.awaitSameState(), session: session, file: l.backUp(m)})
		}
	}
	st := c.leader().status()
	l.term, l.index = st.Term, st.Next
	require.Less(l.t, max(uint64(l.term), uint64(l.index)), uint64(1<<53))
	for _, m := range c.members {
		m.stop()
	}
	time.Sleep(time.Millisecond) // virtual time stands still while a cluster writes
}

func (l *lineage) backUp(m *member) []byte {
	how := l.random.IntN(3)
	if how < 2 {
		return m.takeBackup(how == 1)
	}
	m.stop()
	defer m.start()
	files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
	require.NoError(l.t, err)
	defer files.Close()
	var file bytes.Buffer
	_, err = server.Salvage(m.log, files, group, &file)
	require.NoError(l.t, err)
	return file.Bytes()
}

// restore starts a cluster from any earlier backup, with failures during its first starts.
func (l *lineage) restore() *cluster {
	b := l.backups[l.random.IntN(len(l.backups))]
	info, err := backup.Check(bytes.NewReader(b.file))
	require.NoError(l.t, err)
	until, want := raft.Index(0), b.state
	if first := max(info.Snapshot.Index, 1); l.random.IntN(2) == 0 {
		until = first + raft.Index(l.random.IntN(int(info.Last-first)+1))
		want = stateUntil(b.state, until)
	}
	c := newCluster(l.t, 1, l.kind)
	m := c.members[0]
	require.NoError(l.t, m.restore(b.file, until))
	for range l.random.IntN(3) {
		l.interruptStart(m)
	}
	m.start()
	st := c.leader().status()
	require.Greater(l.t, st.Term, l.term)
	require.Greater(l.t, st.Commit, l.index)
	require.Equal(l.t, want, c.awaitSameState(), "the backup's entries keep their indexes")
	require.ErrorIs(l.t, m.server.KeepSession(l.t.Context(), group, b.session), server.ErrSessionExpired)
	if l.random.IntN(3) == 0 {
		c.mustChange(addVoter(c.join(2, raft.StoreID{2})))
		require.Equal(l.t, want, c.awaitSameState())
	}
	return c
}

// interruptStart starts a server and lets it crash: at once, before the log points to the new snapshot, or afterwards
// with a machine that has lost its latest transactions.
func (l *lineage) interruptStart(m *member) {
	before := m.log.CrashCopy(0)
	m.start()
	switch l.random.IntN(3) {
	case 0:
		m.crash(l.random.Uint64())
	case 1:
		m.cluster.leader()
		m.stop()
		m.log = before
		m.disk.dropLatest(len(m.disk.transactions))
	default:
		m.cluster.leader()
		m.crash(l.random.Uint64())
		m.disk.dropLatest(l.random.IntN(4))
	}
}

func stateUntil(state string, until raft.Index) string {
	var kept []string
	for line := range strings.Lines(state) {
		var index raft.Index
		fmt.Sscan(line, &index)
		if index <= until {
			kept = append(kept, strings.TrimSpace(line))
		}
	}
	return strings.Join(kept, "\n")
}

func TestEachRestoredClusterHasHigherFencingTokensThanAllBeforeIt(t *testing.T) {
	slowtest.Mark(t)
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		seed := testcluster.Seed(t)
		for run := range uint64(3) {
			l := &lineage{t: t, random: rand.New(rand.NewPCG(seed, run)), kind: kind}
			l.use(newCluster(t, 1, kind).start())
			for range 4 {
				l.use(l.restore())
			}
		}
	})
}

func TestRestoreExceedsABackupThatIsAheadOfTheClock(t *testing.T) {
	var taken []byte
	var last server.GroupStatus
	bubble.TestWithin(t, 25*time.Hour, func(t *testing.T) {
		first := newCluster(t, 1).start()
		first.propose("x")
		file := first.members[0].takeBackup(false)
		first.members[0].stop()
		time.Sleep(24 * time.Hour)
		c := restoreCluster(t, file, 0)
		taken = c.members[0].takeBackup(true)
		c.propose("after the backup")
		last = c.leader().status()
	})
	inBubble(t, func(t *testing.T) { // the clock starts again, a day earlier
		st := restoreCluster(t, taken, 0).leader().status()
		require.Greater(t, st.Term, last.Term)
		require.Greater(t, st.Commit, last.Commit)
	})
}

func TestRestoreRefusesAClockThatLeavesNoRoomBelow2To53(t *testing.T) {
	bubble.TestWithin(t, 120*365*24*time.Hour+time.Hour, func(t *testing.T) {
		old := newCluster(t, 1).start()
		old.propose("x")
		taken := old.members[0].takeBackup(false)
		old.members[0].stop()
		time.Sleep(120 * 365 * 24 * time.Hour)
		require.ErrorContains(t, newCluster(t, 1).members[0].restore(taken, 0), "check the clock")
	})
}

func TestRestoredMachineThatCannotTakeASnapshotRunsAndIsReported(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1).start()
		old.propose("x")
		c := restoreCluster(t, old.members[0].takeBackup(true), 0, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine { return &ledger{snapshotErr: errors.New("no encoding")} }
		})
		require.Equal(t, "2", c.propose("y"))
		require.Greater(t, c.leader().status().Term, raft.Term(1<<48))
		require.Contains(t, strings.Join(c.leader().server.Status().Troubles, "\n"), "do not use indexes as fencing tokens")
	})
}

func TestRestoredGroupStillJumpsAfterAStartWithoutTheVersionOfItsBackup(t *testing.T) {
	forMemoryAndDurable(t, func(t *testing.T, durable bool) {
		old := newCluster(t, 1, withReleases(releases{0: releaseOne}, durable)).start()
		old.propose("x")
		installed := releases{0: releaseTwoAlone}
		c := newCluster(t, 1, withReleases(installed, durable))
		m := c.members[0]
		require.NoError(t, m.restore(old.members[0].takeBackup(true), 0))
		m.start()
		<-m.server.Done()
		require.ErrorContains(t, m.server.Err(), "it needs version 1 of the application")
		require.NotContains(t, m.problems(), "continues at the index of its backup")
		m.abandon()

		installed.install(m, releaseTwo)
		require.Greater(t, c.leader().status().Commit, raft.Index(1<<48))
	})
}

// The storage of a durable machine survives a recovery, and matches every entry of the restored log.
func TestRestoredGroupIgnoresTheMembersInTheOldStorageOfADurableMachine(t *testing.T) {
	for _, withSnapshot := range []bool{false, true} {
		for _, jumps := range []bool{true, false} {
			inBubble(t, func(t *testing.T) {
				old := newCluster(t, 3, withDurableLedgers).start()
				old.propose("x")
				old.awaitSameState()
				survivor := old.members[0]
				if withSnapshot {
					require.NoError(t, survivor.server.TakeSnapshot(t.Context(), group))
				}
				old.propose("y")
				old.awaitSameState()
				for _, m := range old.members {
					m.crash(0)
				}
				files, err := persistentlog.OpenFiles(survivor.dir, persistentlog.FilesOptions{})
				require.NoError(t, err)
				var file bytes.Buffer
				_, err = server.Salvage(survivor.log, files, group, &file)
				require.NoError(t, errors.Join(err, files.Close()))

				c := newCluster(t, 1)
				m := c.members[0]
				c.machine = func(*member) statemachine.StateMachine {
					return &snapshotRefuser{durableLedger{disk: &survivor.disk}, !jumps && m.runs == 1}
				}
				require.NoError(t, m.restore(file.Bytes(), 0))
				c.start()
				require.Equal(t, "3", c.propose("z"))
				m.stop()
				m.start()
				require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
				m.stop()
				m.start()
				require.Len(t, c.leader().status().Membership.Voters, 1)
			})
		}
	}
}

// snapshotRefuser is a durable ledger that can commit transactions while it refuses snapshots.
type snapshotRefuser struct {
	durableLedger
	refuses bool
}

func (r *snapshotRefuser) Snapshot() (statemachine.Snapshot, error) {
	if r.refuses {
		return nil, errors.New("no encoding")
	}
	return r.durableLedger.Snapshot()
}
