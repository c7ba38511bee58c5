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

// watchedRestore is a ledger that lets a test act around Restore.
type watchedRestore struct {
	ledger
	around func(restore func() error) error
}

func (w *watchedRestore) Restore(r io.Reader) error {
	return w.around(func() error { return w.ledger.Restore(r) })
}

func TestSlowTrialIsNotSeenByReadsAndOutlastsTheIdleTime(t *testing.T) {
	for _, servers := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			var restores atomic.Int32
			local, barrier := make(answered, 1), make(answered, 1)
			c := newCluster(t, servers, func(c *cluster) {
				c.machine = func(m *member) statemachine.StateMachine {
					return &watchedRestore{around: func(restore func() error) error {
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
			taken, want := c.mistaken()
			before := c.agree()
			_, err := c.setBack(taken, func() {})
			require.NoError(t, err)
			if servers == 1 {
				require.Equal(t, callResult{result: []byte(before)}, <-local)
			} else { // a follower does not keep a read waiting for so long
				require.ErrorIs(t, (<-local).err, server.ErrBehind)
			}
			require.Equal(t, want, c.agree())
		})
	}
}

// withoutAppends loses the entries for one server.
type withoutAppends struct {
	transport.Transport
	to *atomic.Uint64
}

func (w withoutAppends) Send(messages []raft.Message) {
	for i, m := range messages {
		if uint64(m.To) != w.to.Load() || m.Type != raft.MessageAppendRequest {
			w.Transport.Send(messages[i : i+1])
		}
	}
}

// A follower is slow, in the set-back or before it, and meanwhile falls so far behind that it fetches a snapshot.
func TestFetchedSnapshotDoesNotTakeTheLogFromASetBack(t *testing.T) {
	for _, inRestore := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			var slow, cut atomic.Uint64
			resume := make(chan struct{})
			c := newCluster(t, 3, func(c *cluster) {
				c.options = func(o *server.Options) { o.Transport = withoutAppends{o.Transport, &cut} }
				c.machine = func(m *member) statemachine.StateMachine {
					w := &watchedRestore{around: func(restore func() error) error {
						if slow.Load() == uint64(m.id) {
							<-resume
						}
						return restore()
					}}
					w.hold, w.holding = make(chan struct{}), make(chan struct{}, 8)
					return w
				}
			}).start()
			c.propose(strings.Repeat("k", 3<<19)) // more than one read of the log
			taken, _ := c.mistaken()
			c.agree()
			behind := c.others(c.leader())[1] // the other one runs the trial
			slow.Store(uint64(behind.id))
			for _, m := range c.others(behind) {
				close(machineOf(m.machine).hold)
			}
			if !inRestore {
				c.propose("hold")
			}
			_, err := c.setBack(taken, func() {})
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
			close(machineOf(behind.machine).hold)
			c.agree()
			require.NoError(t, behind.server.Err())
		})
	}
}

func TestUploadThatNeverFinishesEnds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.mistaken()
		_, err := c.setBack(taken, func() { time.Sleep(wire.UploadLife + time.Second) })
		require.ErrorContains(t, err, "is not open")
	})
}

func TestTrialWithoutAWayBackLeavesTheMachineAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		taken, _ := c.mistaken()
		m := c.leader()
		_, err := c.setBack(taken, func() {
			list, err := m.files.List(group)
			require.NoError(t, err)
			damage(t, m.dir, list[0].Index)
		})
		require.ErrorContains(t, err, "damaged")
		require.Equal(t, "5", c.propose("it runs on"))
	})
}

func TestDurableMachineThatCrashedInATrialDoesNotKeepTheBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, durable).start()
		taken, _ := c.mistaken()
		m, want := c.leader(), c.agree()
		_, err := c.setBack(taken, func() {
			time.Sleep(time.Second)
			m.disk.mu.Lock()
			defer m.disk.mu.Unlock()
			m.disk.breakAt = len(m.disk.steps) + 3 // after the backup and the server's own snapshot
		})
		require.ErrorContains(t, err, "the trial restore on server 1 failed")
		m.crash(0)
		m.disk.lose(1)
		require.NotContains(t, string(m.disk.last().state), "mistake", "the storage holds the backup")
		m.start()
		c.leader()
		require.Equal(t, want, c.agree())
	})
}

// lateParts is a log that takes a second to save the parts of an upload on one server.
type lateParts struct {
	persistentlog.PersistentLog
	on *atomic.Uint64
}

func (l lateParts) Save(updates []persistentlog.Update) error {
	if who, err := l.Identity(); err == nil && uint64(who.Server) == l.on.Load() {
		time.Sleep(time.Second)
	}
	return l.PersistentLog.Save(updates)
}

func TestSetBackWaitsUntilTheOwnLogHasItsParts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var on atomic.Uint64
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.CommandBytesMax, o.Log = 256, lateParts{o.Log, &on} }
		}).start()
		taken, _ := c.mistaken()
		c.agree()
		behind := c.others(c.leader())[1] // the other one runs the trial
		_, err := c.setBack(taken, func() {
			time.Sleep(time.Millisecond)
			on.Store(uint64(behind.id))
		})
		require.NoError(t, err)
		require.Equal(t, "4", c.propose("after"))
		on.Store(0)
		c.agree()
		require.NoError(t, behind.server.Err())
	})
}
