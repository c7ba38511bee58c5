package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// newClient returns a client for the servers that are running now. The functions in wrap may wrap its connections.
func (c *cluster) newClient(wrap ...func(net.Conn) net.Conn) *client.Client {
	servers := make(map[string]*server.Server)
	var o client.Options
	for _, m := range c.members {
		servers[memnet.Address(m.id)], o.Servers = m.server, append(o.Servers, memnet.Address(m.id))
	}
	o.Dial = func(_ context.Context, address string) (net.Conn, error) {
		if servers[address] == nil {
			return nil, errors.New("it is down")
		}
		near, far := net.Pipe()
		go servers[address].ServeConn(far)
		for _, w := range wrap {
			near = w(near)
		}
		return near, nil
	}
	cl, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cl.Close()) })
	return cl
}

func openBackupState(t *testing.T, taken []byte) (backup.Info, io.Reader) {
	r, err := backup.NewReader(bytes.NewReader(taken))
	require.NoError(t, err)
	return r.Info(), r
}

// rollBack rolls the cluster back to a backup, and calls during after each uploaded part.
func (c *cluster) rollBack(taken []byte, during func()) (raft.Index, error) {
	info, state := openBackupState(c.t, taken)
	return c.newClient().Rollback(c.t.Context(), info, state, client.RollbackOptions{Progress: func(_, _ int64) { during() }})
}

func (m *member) submitRollbackStep(s wire.Rollback) (result uint64, err error) {
	raw, err := awaitOutcome(func(done server.Completion) {
		m.server.Submit(server.Proposal{Group: group, Kind: raft.KindRollback, Command: wire.AppendRollback(nil, s)}, done)
	})
	if err == nil {
		err = wire.DecodeClientValue(raw, &result)
	}
	return result, err
}

func withSmallUploadParts(c *cluster) {
	c.options = func(o *server.Options) { o.CommandBytesMax = 256 }
}

// backupBeforeMistake returns a backup of several parts and the state in it. It then executes the command "mistake".
func (c *cluster) backupBeforeMistake() (taken []byte, want string) {
	for range 3 {
		c.propose(strings.Repeat("k", 200))
	}
	taken, want = c.leader().takeBackup(false), c.awaitSameState()
	c.propose("mistake")
	return taken, want
}

func TestRollbackReplacesTheStateEverywhereAndClosesSessions(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind, withSmallUploadParts).start()
		session, err := c.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		taken, want := c.backupBeforeMistake()
		index, err := c.rollBack(taken, func() {
			c.propose("during the upload")
			require.ErrorContains(t, c.leader().server.TakeSnapshot(t.Context(), group), "being rolled back")
			require.NoError(t, c.leader().server.TransferLeadership(t.Context(), group, 0))
		})
		require.NoError(t, err)
		require.Equal(t, want, c.awaitSameState())
		require.Equal(t, "4", c.propose("after"))
		want += fmt.Sprintf("\n%d after", index+1)
		require.Equal(t, want, c.awaitSameState())
		for _, m := range c.members {
			m.crash(1)
			m.start()
		}
		_, err = c.leader().server.ProposeIn(t.Context(), sessionProposal(session, 1, 1, "in the old session"))
		require.ErrorIs(t, err, server.ErrSessionExpired)
		joined := c.join(4, raft.StoreID{4})
		_, err = c.newClient().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: joined.id, Store: raft.StoreID{4}, Address: memnet.Address(4)}},
		}})
		require.NoError(t, err)
		require.Equal(t, want, c.awaitSameState())
	})
}

func TestTimersOfABackupFireAfterTheRollback(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		c.propose(fmt.Sprint("due ", int64(time.Minute)))
		taken, _ := c.backupBeforeMistake()
		time.Sleep(2 * time.Minute)
		index, err := c.rollBack(taken, func() {})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Contains(t, ledgerOf(c.leader().machine).expiries(), fmt.Sprint(index+1))
	})
}

// closeAtFinishConn closes the connection after it has sent the final step of a rollback.
type closeAtFinishConn struct {
	net.Conn
	shouldClose func() bool
}

func (c closeAtFinishConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if r, _, _ := wire.ParseClientRequest(p); r.Method == wire.MethodRollback {
		if s, _ := wire.DecodeRollback(r.Body); s.Op == wire.RollbackFinish && c.shouldClose() {
			return n, c.Close()
		}
	}
	return n, err
}

func TestRollbackWithALostResponseHappensOnce(t *testing.T) {
	for _, givesUp := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3).start()
			taken, _ := c.backupBeforeMistake()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var cut atomic.Bool
			once := func() bool {
				if cut.Swap(true) {
					return false
				}
				time.Sleep(time.Second)
				require.Equal(t, "4", c.propose("between the attempts"))
				c.leader().crash(0)
				if givesUp {
					cancel()
				}
				return true
			}
			info, state := openBackupState(t, taken)
			cl := c.newClient(func(k net.Conn) net.Conn { return closeAtFinishConn{k, once} })
			if _, err := cl.Rollback(ctx, info, state, client.RollbackOptions{}); givesUp {
				require.ErrorIs(t, err, client.ErrUnknown)
			} else {
				require.NoError(t, err)
			}
			require.Equal(t, "5", c.propose("after"))
		})
	}
}

// incompatibleLedger writes snapshots that make a ledger's Restore panic after it has dropped its state.
type incompatibleLedger struct{ ledger }

func (*incompatibleLedger) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded([]byte("not a ledger's state")), nil
}

func TestUnrestorableBackupStopsOnlyOneFollower(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		taken, _ := c.backupBeforeMistake()
		want := c.awaitSameState()
		info, _ := openBackupState(t, taken)
		var state bytes.Buffer
		info, err := server.Replay(bytes.NewReader(taken), info.Last, new(incompatibleLedger), &state)
		require.NoError(t, err)
		for _, text := range []string{"the trial restore on server", "is unreachable"} {
			_, err = c.newClient().Rollback(t.Context(), info, bytes.NewReader(state.Bytes()), client.RollbackOptions{})
			require.ErrorContains(t, err, text)
			require.NotErrorIs(t, err, client.ErrUnknown)
			// A server answers its failed trial before its replica has stopped. The next rollback could otherwise choose
			// that server again, and would fail with a different message.
			synctest.Wait()
		}
		stopped := 0
		for _, m := range c.members {
			if m.server.Err() != nil {
				require.ErrorContains(t, m.server.Err(), "start this server again")
				stopped++
				m.crash(0)
				m.start()
			}
		}
		require.Equal(t, 1, stopped)
		require.Equal(t, want, c.awaitSameState())
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group), "the upload was cancelled")
	})
}

func TestRollbackRefusesAMismatchedBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withSmallUploadParts).start()
		taken, _ := c.backupBeforeMistake()
		want := c.awaitSameState()
		for text, change := range map[string]func(*backup.Info){
			`application "other"`: func(i *backup.Info) { i.Application = "other" },
			"--other-cluster":     func(i *backup.Info) { i.Cluster[3]++ },
			"belongs to group 2":  func(i *backup.Info) { i.Snapshot.Group = 2 },
			"has log entries":     func(i *backup.Info) { i.Last++ },
			"(entry 900,":         func(i *backup.Info) { i.Snapshot.Index, i.Last = 900, 900 },
			"term 90,":            func(i *backup.Info) { i.Snapshot.Term = 90 },
			"9h0m0s) is ahead":    func(i *backup.Info) { i.Snapshot.Time = int64(9 * time.Hour) },
			"backup's metadata":   func(i *backup.Info) { i.Snapshot.Term-- },
			"with checksum":       func(i *backup.Info) { i.Snapshot.Checksum++ },
			"reading the state":   func(i *backup.Info) { i.Snapshot.Size++ },
		} {
			info, state := openBackupState(t, taken)
			change(&info)
			_, err := c.newClient().Rollback(t.Context(), info, state, client.RollbackOptions{})
			require.ErrorIs(t, err, client.ErrRollback)
			require.ErrorContains(t, err, text)
			require.Equal(t, want, c.awaitSameState())
		}
	})
}

// olderVersionTransport imitates an older version, which does not report the entry kinds that it supports.
type olderVersionTransport struct{ transport.Transport }

func (o olderVersionTransport) Send(messages []raft.Message) {
	for i := range messages {
		messages[i].KindMax = 0
	}
	o.Transport.Send(messages)
}

func TestRollbackIsRefusedWhileALearnerRunsAnOlderVersion(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.backupBeforeMistake()
		c.options = func(o *server.Options) { o.Transport = olderVersionTransport{o.Transport} }
		c.join(2, raft.StoreID{2})
		at, err := c.newClient().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeAddLearner, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: memnet.Address(2)}},
		}})
		require.NoError(t, err)
		_, err = c.rollBack(taken, func() {})
		require.ErrorContains(t, err, "server 2 has not reported that it supports set-back entries")
		for op := range wire.RollbackSchema + 2 {
			if op == wire.RollbackCanReplay || op == wire.RollbackSchema { // these steps only ask one server a question
				continue
			}
			for upload := range uint64(2) {
				_, err = c.leader().submitRollbackStep(wire.Rollback{Op: op, Upload: upload, Data: []byte{0x80}})
				require.Error(t, err, op)
			}
		}
		c.propose("next")
		require.Contains(t, c.awaitSameState(), fmt.Sprintf("\n%d next", at.Index+1))
	})
}

func TestUploadNeedsATrialAndExpiresWithoutItsClient(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		taken, want := c.backupBeforeMistake()
		m := c.leader()
		id, err := m.submitRollbackStep(wire.Rollback{Op: wire.RollbackBegin, Hash: 7, Data: []byte{0x80}})
		require.NoError(t, err)
		_, err = m.submitRollbackStep(wire.Rollback{Op: wire.RollbackPart, Upload: id, Data: []byte("junk")})
		require.NoError(t, err)
		_, err = m.submitRollbackStep(wire.Rollback{Op: wire.RollbackFinish, Upload: id})
		require.ErrorContains(t, err, "no server has verified it with a trial restore")
		m.crash(0)
		m.start()
		_, err = c.leader().submitRollbackStep(wire.Rollback{Op: wire.RollbackBegin, Hash: 8, Data: []byte{0x80}})
		require.ErrorContains(t, err, "another rollback is in progress")
		time.Sleep(wire.UploadIdle + time.Second)
		_, err = c.rollBack(taken, func() { time.Sleep(2 * wire.UploadIdle) })
		require.NoError(t, err, "a client that is only slow keeps its upload")
		require.Equal(t, want, c.awaitSameState())
	})
}

func TestBackupWithHistoryAndSalvageCanSpanARollback(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, kind, withSmallUploadParts, withFakeDisks(disks)).start()
		taken, want := c.backupBeforeMistake()
		before, m := c.awaitSameState(), c.leader()
		index, err := c.rollBack(taken, func() { disks[1].failSpend(errors.New("no snapshot, so that a recovery needs the log")) })
		require.NoError(t, err)
		synctest.Wait() // a compaction that is still running would remove entries while the backup reads them
		var salvaged bytes.Buffer
		_, err = server.Salvage(m.log, m.files, group, &salvaged)
		require.NoError(t, err)
		for _, history := range [][]byte{m.takeBackup(true), salvaged.Bytes()} {
			for until, want := range map[raft.Index]string{index - 2: before, index: want} {
				again := restoreCluster(t, history, until, kind)
				require.Equal(t, want, again.awaitSameState())
				require.NoError(t, again.leader().server.TakeSnapshot(t.Context(), group), "no upload stays open")
				spare := c.machine(new(member))
				_, err = server.Replay(bytes.NewReader(history), until, spare, io.Discard)
				require.NoError(t, err)
				require.Equal(t, want, ledgerOf(spare).dump())
			}
		}
	})
}

func TestFullDiskRefusesUploadPartsButAcceptsTheCancel(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, withSmallUploadParts, withFakeDisks(disks)).start()
		taken, _ := c.backupBeforeMistake()
		_, err := c.rollBack(taken, func() { disks[1].setAndWait(fullDisk) })
		require.ErrorIs(t, err, client.ErrDiskFull)
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group), "the upload was cancelled")
	})
}

func TestRollbackDoesNotStartWithoutEnoughDiskSpace(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, withFakeDisks(disks)).start()
		taken, _ := c.backupBeforeMistake()
		disks[1].setAndWait(persistentlog.SpaceState{Path: "/data", Free: 100})
		_, err := c.rollBack(taken, func() { t.Error("a part was sent") })
		require.ErrorContains(t, err, "/data has only 100 bytes available: free disk space first")
	})
}

// hookedRestore is a ledger that lets a test wrap its Restore.
type hookedRestore struct {
	ledger
	hook func(restore func() error) error
}

func (w *hookedRestore) Restore(r io.Reader) error {
	return w.hook(func() error { return w.ledger.Restore(r) })
}

func TestSlowTrialRestoreIsHiddenFromReadsAndKeepsTheUploadOpen(t *testing.T) {
	slowtest.Mark(t)
	for _, servers := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			var restores atomic.Int32
			local, barrier := make(resultChannel, 1), make(resultChannel, 1)
			c := newCluster(t, servers, func(c *cluster) {
				c.machine = func(m *member) statemachine.StateMachine {
					return &hookedRestore{hook: func(restore func() error) error {
						err, first := restore(), restores.Add(1) == 1
						if first {
							m.server.SubmitLocal(group, nil, local)
							m.server.SubmitBarrier(group, barrier)
						}
						time.Sleep(wire.UploadIdle*2/3 + time.Duration(m.id)*time.Second)
						if first && len(barrier) > 0 && (<-barrier).err == nil {
							t.Error("a barrier has passed during the trial")
						}
						return err
					}}
				}
			}).start()
			taken, want := c.backupBeforeMistake()
			before := c.awaitSameState()
			_, err := c.rollBack(taken, func() {})
			require.NoError(t, err)
			if servers == 1 {
				require.Equal(t, callResult{result: []byte(before)}, <-local)
			} else { // a follower refuses a read that would wait this long
				require.ErrorIs(t, (<-local).err, server.ErrBehind)
			}
			require.Equal(t, want, c.awaitSameState())
		})
	}
}

// appendDroppingTransport drops the append requests to one server.
type appendDroppingTransport struct {
	transport.Transport
	to *atomic.Uint64
}

func (w appendDroppingTransport) Send(messages []raft.Message) {
	for i, m := range messages {
		if uint64(m.To) != w.to.Load() || m.Type != raft.MessageAppendRequest {
			w.Transport.Send(messages[i : i+1])
		}
	}
}

// A follower is slow, during the rollback or before it. Meanwhile it falls so far behind that it fetches a snapshot.
func TestFetchedSnapshotDoesNotReplaceTheLogDuringARollback(t *testing.T) {
	slowtest.Mark(t)
	for _, inRestore := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			var slow, cut atomic.Uint64
			resume := make(chan struct{})
			c := newCluster(t, 3, func(c *cluster) {
				c.options = func(o *server.Options) { o.Transport = appendDroppingTransport{o.Transport, &cut} }
				c.machine = func(m *member) statemachine.StateMachine {
					w := &hookedRestore{hook: func(restore func() error) error {
						if slow.Load() == uint64(m.id) {
							<-resume
						}
						return restore()
					}}
					w.hold, w.holding = make(chan struct{}), make(chan struct{}, 8)
					return w
				}
			}).start()
			c.propose(strings.Repeat("k", 3<<19)) // the upload then needs more than one read of the log
			taken, _ := c.backupBeforeMistake()
			c.awaitSameState()
			behind := c.others(c.leader())[1] // the other follower runs the trial
			slow.Store(uint64(behind.id))
			for _, m := range c.others(behind) {
				close(ledgerOf(m.machine).hold)
			}
			if !inRestore {
				c.propose("hold")
			}
			_, err := c.rollBack(taken, func() {})
			require.NoError(t, err)
			time.Sleep(time.Second)
			cut.Store(uint64(behind.id))
			for range 4 {
				c.propose("missed")
				require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
			}
			time.Sleep(time.Second)
			cut.Store(0)
			time.Sleep(10 * time.Second)
			close(resume)
			close(ledgerOf(behind.machine).hold)
			c.awaitSameState()
			require.NoError(t, behind.server.Err())
		})
	}
}

func TestUnfinishedUploadExpires(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.backupBeforeMistake()
		_, err := c.rollBack(taken, func() { time.Sleep(wire.UploadLifetime + time.Second) })
		require.ErrorContains(t, err, "is not open")
	})
}

func TestTrialRestoreIsRefusedIfTheOwnSnapshotIsDamaged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.backupBeforeMistake()
		m := c.leader()
		_, err := c.rollBack(taken, func() {
			list, err := m.files.List(group)
			require.NoError(t, err)
			damageSnapshot(t, m.dir, list[0].Index)
		})
		require.ErrorContains(t, err, "damaged")
		require.Equal(t, "5", c.propose("it runs on"))
	})
}

func TestDurableMachineDiscardsTheBackupAfterACrashInATrial(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		taken, _ := c.backupBeforeMistake()
		m, want := c.leader(), c.awaitSameState()
		_, err := c.rollBack(taken, func() {
			time.Sleep(time.Second)
			m.disk.mu.Lock()
			defer m.disk.mu.Unlock()
			// fail after the restores of the backup and of the server's own snapshot
			m.disk.failAt = len(m.disk.transactions) + 3
		})
		require.ErrorContains(t, err, "the trial restore on server 1 failed")
		m.crash(0)
		m.disk.dropLatest(1)
		require.NotContains(t, string(m.disk.last().state), "mistake", "the storage holds the backup")
		m.start()
		c.leader()
		require.Equal(t, want, c.awaitSameState())
	})
}

// slowSaveLog is a log whose saves take a second on one server.
type slowSaveLog struct {
	persistentlog.PersistentLog
	slowServer *atomic.Uint64
}

func (l slowSaveLog) Save(updates []persistentlog.Update) error {
	if identity, err := l.Identity(); err == nil && uint64(identity.Server) == l.slowServer.Load() {
		time.Sleep(time.Second)
	}
	return l.PersistentLog.Save(updates)
}

func TestRollbackWaitsUntilTheLocalLogHasSavedTheUpload(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var on atomic.Uint64
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.CommandBytesMax, o.Log = 256, slowSaveLog{o.Log, &on} }
		}).start()
		taken, _ := c.backupBeforeMistake()
		c.awaitSameState()
		behind := c.others(c.leader())[1] // the other follower runs the trial
		_, err := c.rollBack(taken, func() {
			time.Sleep(time.Millisecond)
			on.Store(uint64(behind.id))
		})
		require.NoError(t, err)
		require.Equal(t, "4", c.propose("after"))
		on.Store(0)
		c.awaitSameState()
		require.NoError(t, behind.server.Err())
	})
}
