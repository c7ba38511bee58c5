package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// syncingLedger is a durableLedger with snapshots on demand.
type syncingLedger struct {
	durableLedger
	captures atomic.Int32 // the snapshots of a state that is not empty
	syncErr  atomic.Pointer[error]
	// writing, if not nil, is called before a snapshot is written.
	writing atomic.Pointer[func()]
}

func (v *syncingLedger) SyncDurable(uint64) error {
	if err := v.syncErr.Load(); err != nil {
		return *err
	}
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	v.disk.transactions = v.disk.transactions[len(v.disk.transactions)-1:]
	return nil
}

// AllowsEmptySnapshots keeps trials out of the snapshots that the tests count.
func (*syncingLedger) AllowsEmptySnapshots() bool { return true }

func (v *syncingLedger) Snapshot() (statemachine.Snapshot, error) {
	if v.dump() != "" {
		v.captures.Add(1)
	}
	image, err := v.ledger.Snapshot()
	return hookedImage{image, v.writing.Load()}, err
}

type hookedImage struct {
	statemachine.Snapshot
	before *func()
}

func (i hookedImage) WriteTo(w io.Writer) (int64, error) {
	if i.before != nil {
		(*i.before)()
	}
	return i.Snapshot.WriteTo(w)
}

func withSyncingLedgers(c *cluster) {
	withSnapshotLimits(500, 1000)(c)
	c.machine = func(m *member) statemachine.StateMachine {
		v := new(syncingLedger)
		v.disk = &m.disk
		return v
	}
}

func (m *member) syncing() *syncingLedger { return m.machine.(*syncingLedger) }

// outgrowLog executes commands until the log of every running server has lost all entries that it has now.
func (c *cluster) outgrowLog() (state string) {
	c.t.Helper()
	last := c.leader().status().Next
	for k := range 30 {
		c.propose(fmt.Sprint(k, strings.Repeat("x", 100)))
		synctest.Wait() // A follower that executes all commands at once takes only one snapshot, and compacts nothing.
	}
	state = c.awaitSameState()
	time.Sleep(time.Second)
	for _, m := range c.members {
		if m.server != nil {
			require.Greater(c.t, m.status().First, last, "server %d", m.id)
		}
	}
	return state
}

func (c *cluster) requireNoSnapshotFiles() {
	c.t.Helper()
	time.Sleep(time.Second)
	for _, m := range c.members {
		if m.server != nil {
			require.Empty(c.t, m.snapshotIndexes(), "server %d", m.id)
		}
	}
}

// loseState stops the server, and leaves its state machine with the given transactions.
func (m *member) loseState(kept ...ledgerTransaction) {
	m.crash(0)
	m.disk.transactions = kept
}

func TestSyncerIsNotCopiedToCompactTheLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSyncingLedgers).start()
		c.others(c.leader())[0].crash(0)
		time.Sleep(10 * time.Second)
		c.outgrowLog()
		time.Sleep(time.Minute)
		for _, m := range c.members {
			require.Zero(t, m.syncing().captures.Load(), "not even for a member that is down")
		}
		c.requireNoSnapshotFiles()
	})
}

func TestSyncerKeepsRegularSnapshotsUntilTheGroupIsFinalized(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers)
		limits := c.options
		c.options = func(o *server.Options) { limits(o); o.Group.InternalKeepsLevel = true }
		m := c.start().members[0]
		c.outgrowLog()
		require.GreaterOrEqual(t, len(m.snapshotIndexes()), 2)
		_, err := m.server.Upgrade(t.Context(), group, server.UpgradeFinalize)
		require.NoError(t, err)
		c.requireNoSnapshotFiles()
	})
}

func TestOptInCanBeTurnedOffAndOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers).start()
		m, want := c.members[0], c.outgrowLog()
		m.stop()
		withDurableLedgers(c)
		m.start()
		time.Sleep(time.Second)
		require.Len(t, m.snapshotIndexes(), 1, "without any command")
		m.loseState()
		withSyncingLedgers(c)
		m.start()
		c.leader()
		require.Equal(t, want, c.awaitSameState())
		c.requireNoSnapshotFiles()
	})
}

func TestFailedSyncStopsTheReplicaAndKeepsTheLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers).start()
		m, failure := c.leader(), errors.New("the disk is gone")
		time.Sleep(time.Second)
		m.syncing().syncErr.Store(&failure)
		c.propose(strings.Repeat("x", 5000))
		<-m.server.Done()
		require.ErrorIs(t, m.server.Err(), failure)
		m.crash(0)
		m.disk.transactions = m.disk.transactions[:1]
		m.start()
		require.Equal(t, "2", c.propose("next"))
	})
}

func TestNewMemberIsNotOvertakenWhileItsSnapshotIsSlow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers)
		limits := c.options
		c.options = func(o *server.Options) { limits(o); o.Group.JoinTimeout = time.Second }
		c.start().outgrowLog()
		leader := c.leader()
		slowly := func() { time.Sleep(30 * time.Second) } // three times as long as a new member may make no progress
		leader.syncing().writing.Store(&slowly)
		c.join(2, raft.StoreID{2})
		added := make(resultChannel, 1)
		leader.server.SubmitChange(group, raft.MembershipChange{Changes: []raft.Change{{
			Kind: raft.ChangeAddVoter, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: memnet.Address(2)},
		}}}, added)
		for len(added) == 0 {
			c.propose(strings.Repeat("y", 100))
			time.Sleep(200 * time.Millisecond)
		}
		require.NoError(t, (<-added).err)
		c.awaitSameState()
		require.EqualValues(t, 1, leader.syncing().captures.Load())
		c.requireNoSnapshotFiles()
	})
}

func TestMemberGetsItsSnapshotAsSoonAsTheLeaderHasSpace(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withSyncingLedgers, withFakeDisks(disks)).start()
		absent := c.others(c.leader())[0]
		absent.crash(0)
		time.Sleep(10 * time.Second)
		want := c.outgrowLog()
		for _, m := range c.others(absent) {
			disks[m.id].setAndWait(fullDisk)
		}
		absent.start()
		time.Sleep(5 * time.Second)
		for _, m := range c.others(absent) {
			require.Zero(t, m.syncing().captures.Load(), "a full disk could not keep the snapshot")
			disks[m.id].setState(emptyDisk)
		}
		time.Sleep(5 * time.Second)
		require.Equal(t, want, absent.syncing().dump())
	})
}

func TestLoneVoterWithoutItsStateStops(t *testing.T) {
	for _, oldCopy := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, withSyncingLedgers).start()
			m := c.members[0]
			c.propose("early")
			var kept []ledgerTransaction
			if oldCopy {
				kept = append(kept, m.disk.last())
			}
			want := c.outgrowLog()
			good := m.disk.last()
			m.loseState(kept...)
			m.start()
			<-m.server.Done()
			require.ErrorContains(t, m.server.Err(), "the state machine's storage is missing or too old")
			require.ErrorContains(t, m.server.Err(), "only voter")
			require.NotErrorIs(t, m.server.Err(), persistentlog.ErrDamaged, "the store must not be repaired")
			m.loseState(good)
			m.start()
			c.leader()
			require.Equal(t, want, c.awaitSameState())
		})
	}
}

func TestLoneVoterRebuildsItsStateFromACompleteLogOrASnapshot(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, withSyncingLedgers).start()
			m := c.members[0]
			c.propose(strings.Repeat("x", 600))
			if compacted {
				c.outgrowLog()
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
				c.propose("after the snapshot")
			}
			want := c.awaitSameState()
			time.Sleep(time.Second)
			m.loseState()
			m.start()
			c.leader()
			require.Equal(t, want, c.awaitSameState())
			c.requireNoSnapshotFiles()
		})
	}
}

func TestServersWithoutStateWaitForTheOneThatHasItDespiteItsShorterLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSyncingLedgers).start()
		c.propose("early")
		survivor := c.others(c.leader())[0]
		c.awaitSameState()
		emptied, old := c.others(survivor)[0], c.others(survivor)[1]
		oldCopy := old.disk.last()
		c.outgrowLog()
		survivor.crash(0)
		c.propose("the survivor lacks this")
		want := c.awaitSameState()
		emptied.loseState()
		old.loseState(oldCopy)
		emptied.start()
		old.start()
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			for _, m := range []*member{emptied, old} {
				_, err := m.server.QueryLocal(t.Context(), group, nil)
				require.Error(t, err)
				_, err = m.server.Query(t.Context(), group, nil)
				require.Error(t, err)
				_, err = m.server.Propose(t.Context(), group, []byte("refused"))
				require.Error(t, err)
			}
		}
		require.ErrorContains(t, old.status().NoSnapshot, "is at entry")
		survivor.start()
		c.leader()
		require.Equal(t, want, c.awaitSameState())
		require.EqualValues(t, 1, survivor.syncing().captures.Load(), "both fetch the same snapshot")
		c.requireNoSnapshotFiles()
	})
}

func TestBackupOfASyncerLeavesNoSnapshotBehind(t *testing.T) {
	for _, history := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, withSyncingLedgers).start()
			want := c.outgrowLog()
			taken := c.leader().takeBackup(history)
			c.requireNoSnapshotFiles()
			restored := restoreCluster(t, taken, 0, withSyncingLedgers)
			require.Equal(t, want, restored.awaitSameState())
			restored.requireNoSnapshotFiles()
			want = restored.outgrowLog()
			restored.members[0].crash(0)
			restored.start().leader()
			require.Equal(t, want, restored.awaitSameState())
		})
	}
}

func TestRequestedSnapshotExpiresAndDoesNotPinTheLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers).start()
		m := c.leader()
		for range 3 {
			first := m.status().Next
			for range 12 {
				c.propose(strings.Repeat("x", 100))
				c.propose(strings.Repeat("x", 100))
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			}
			time.Sleep(time.Second)
			require.Len(t, m.snapshotIndexes(), 1)
			require.Greater(t, m.status().First, first)
		}
		time.Sleep(9 * time.Minute)
		require.Len(t, m.snapshotIndexes(), 1)
		time.Sleep(time.Minute)
		c.requireNoSnapshotFiles()
	})
}

func TestSyncersAreRolledBack(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSyncingLedgers).start()
		c.outgrowLog()
		taken, want := c.backupBeforeMistake()
		_, err := c.rollBack(taken, func() { c.propose(strings.Repeat("x", 3000)) })
		require.NoError(t, err)
		require.Equal(t, want, c.awaitSameState())
		c.requireNoSnapshotFiles()
	})
}

// salvage stops the server and makes a backup from its store.
func (m *member) salvage() ([]byte, error) {
	m.stop()
	files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
	require.NoError(m.cluster.t, err)
	var taken bytes.Buffer
	_, err = server.Salvage(m.log, files, group, &taken)
	return taken.Bytes(), errors.Join(err, files.Close())
}

func TestLastSurvivorIsRecoveredThroughItsProgram(t *testing.T) {
	for _, uploading := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3, withSyncingLedgers).start()
			c.outgrowLog()
			m := c.leader()
			if uploading {
				description, err := wire.EncodeClientValue(wire.RollbackState{})
				require.NoError(t, err)
				_, err = m.submitRollbackStep(wire.Rollback{Op: wire.RollbackBegin, Data: description})
				require.NoError(t, err)
			}
			c.propose("last")
			want := c.awaitSameState()
			for _, other := range c.others(m) {
				other.crash(0)
			}
			_, err := m.salvage()
			require.ErrorContains(t, err, "oarlock snapshot")
			m.start()
			_, err = m.requestSnapshot()
			require.NoError(t, err)
			time.Sleep(20 * time.Minute)
			m.crash(0)
			m.start() // a supervisor's restart does not remove the file either
			time.Sleep(time.Second)
			taken, err := m.salvage()
			require.NoError(t, err)
			require.Equal(t, want, restoreCluster(t, taken, 0, withSyncingLedgers).awaitSameState())
		})
	}
}

func TestOldCopyIsNotReadUntilItHasReachedTheSyncPoint(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withSyncingLedgers, withSnapshotLimits(500, 1<<20))
		hold, holding, machine := make(chan struct{}, 1), make(chan struct{}, 1), c.machine
		c.machine = func(m *member) statemachine.StateMachine {
			v := machine(m).(*syncingLedger)
			v.hold, v.holding = hold, holding
			return v
		}
		m := c.start().members[0]
		c.propose("early")
		oldCopy := m.disk.last()
		hold <- struct{}{}
		c.propose("hold")
		<-holding
		c.propose(strings.Repeat("x", 600))
		want := c.awaitSameState()
		time.Sleep(time.Second)
		m.loseState(oldCopy)
		m.start()
		<-holding
		require.ErrorIs(t, m.server.Barrier(t.Context(), group, server.Consistency{Level: raft.Stale}), server.ErrBehind)
		_, err := m.server.QueryLocal(t.Context(), group, nil)
		require.ErrorContains(t, err, "rebuilds the storage")
		hold <- struct{}{}
		c.leader()
		require.Equal(t, want, c.awaitSameState())
	})
}
