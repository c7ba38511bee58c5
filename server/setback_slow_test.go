package server_test

import (
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// hookedRestore is a ledger that lets a test wrap its Restore.
type hookedRestore struct {
	ledger
	hook func(restore func() error) error
}

func (w *hookedRestore) Restore(r io.Reader) error {
	return w.hook(func() error { return w.ledger.Restore(r) })
}

func TestSlowTrialRestoreIsHiddenFromReadsAndKeepsTheUploadOpen(t *testing.T) {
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
		_, err := c.rollBack(taken, func() { time.Sleep(wire.UploadLife + time.Second) })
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
