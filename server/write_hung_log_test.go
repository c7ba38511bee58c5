package server_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// hungLog is a log whose Save can be made to block.
type hungLog struct {
	persistentlog.PersistentLog
	mu      sync.Mutex
	release chan struct{} // nil unless Save blocks
	blocked int           // the number of blocked calls
}

func (l *hungLog) Save(updates []persistentlog.Update) error {
	l.mu.Lock()
	gate := l.release
	if gate != nil {
		l.blocked++
	}
	l.mu.Unlock()
	if gate != nil {
		<-gate
	}
	return l.PersistentLog.Save(updates)
}

// hang makes all later calls to Save block, and returns a function that releases them.
func (l *hungLog) hang() (release func()) {
	gate := make(chan struct{})
	l.mu.Lock()
	l.release = gate
	l.mu.Unlock()
	return func() {
		l.mu.Lock()
		l.release = nil
		l.mu.Unlock()
		close(gate)
	}
}

func (l *hungLog) blockedCalls() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.blocked
}

// useHungLogs gives every server a hungLog.
func useHungLogs(c *cluster) map[raft.ServerID]*hungLog {
	logs := make(map[raft.ServerID]*hungLog)
	c.options = func(o *server.Options) {
		identity, err := o.Log.Identity()
		require.NoError(c.t, err)
		logs[identity.Server] = &hungLog{PersistentLog: o.Log}
		o.Log = logs[identity.Server]
	}
	return logs
}

// The leadership transfer must not need the old leader's disk, which stays blocked.
func TestLeaderWithAHungLogTransfersLeadershipAndIsNotReelected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var logs map[raft.ServerID]*hungLog
		c := newCluster(t, 3, func(c *cluster) { logs = useHungLogs(c) }).start()
		c.propose("before")
		old := c.leader()
		term := old.status().Term
		release := logs[old.id].hang()
		began := time.Now()
		during := make(chan error, 1)
		go func() {
			_, err := old.server.Propose(t.Context(), group, []byte("during"))
			during <- err
		}()
		reported := false
		for old.status().Role == raft.RoleLeader {
			time.Sleep(10 * time.Millisecond)
			synctest.Wait() // a turn may be running at this same virtual time
			reported = reported || old.status().StorageHung
			require.Less(t, time.Since(began), 3*electionTimeoutMax)
		}
		require.True(t, reported, "its status says why")
		require.Positive(t, logs[old.id].blockedCalls())
		next := c.leader()
		require.NotSame(t, old, next)
		require.Less(t, time.Since(began), 3*electionTimeoutMax)
		require.Equal(t, term+1, next.status().Term, "a transfer needs only one new term")
		c.propose("after")
		require.NoError(t, <-during, "the others have it, so it is committed, and applied here too")

		// After another server crashes, no leader can be elected: the server with the hung log neither starts an
		// election nor votes.
		next.crash(1)
		for end := time.Now().Add(20 * electionTimeoutMax); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			for _, m := range c.others(next) {
				require.Equal(t, m == old, m.status().StorageHung)
				require.NotEqual(t, raft.RoleLeader, m.status().Role)
			}
		}
		next.start()
		require.NotSame(t, old, c.leader())
		c.propose("without it")
		release()
		c.propose("with it")
		c.awaitSameState()
	})
}

// Close transfers leadership and names the blocked write. A second Close succeeds once the write has returned.
func TestCloseTimesOutAndNamesAHungLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var logs map[raft.ServerID]*hungLog
		c := newCluster(t, 3, func(c *cluster) {
			logs = useHungLogs(c)
			plain := c.options
			c.options = func(o *server.Options) { plain(o); o.CloseTimeout = 5 * time.Second }
		}).start()
		c.propose("before")
		old := c.leader()
		release := logs[old.id].hang()
		begun := time.Now()
		err := old.server.Close()
		require.ErrorIs(t, err, server.ErrStuck)
		require.ErrorContains(t, err, "a write to the Raft log has not returned")
		require.Equal(t, 5*time.Second, time.Since(begun))
		closing := old.server
		old.server = nil // keeps c.leader from asking the closing server
		c.leader()
		release()
		require.NoError(t, closing.Close())
		require.NoError(t, old.files.Close())
		c.propose("after")
	})
}

// countingTransport counts the messages of Raft that it sends. Notices are never held, and their number depends on when the
// state checks run.
type countingTransport struct {
	transport.Transport
	sent *atomic.Int64
}

func (c countingTransport) Send(messages []raft.Message) {
	for i := range messages {
		if messages[i].Type != raft.MessageNotice {
			c.sent.Add(1)
		}
	}
	c.Transport.Send(messages)
}

// After the transfer, the old leader must save the new term. Its responses to heartbeats and candidates, and its read
// index requests, all wait for that save.
func TestResponsesDoNotAccumulateBehindAHungLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var logs map[raft.ServerID]*hungLog
		var sent [4]atomic.Int64
		c := newCluster(t, 3, func(c *cluster) {
			logs = useHungLogs(c)
			plain := c.options
			c.options = func(o *server.Options) {
				plain(o)
				identity, err := o.Log.Identity()
				require.NoError(t, err)
				o.Transport = countingTransport{o.Transport, &sent[identity.Server]}
			}
		}).start()
		c.propose("before")
		old := c.leader()
		release := logs[old.id].hang()
		during := make(chan error, 1)
		go func() {
			_, err := old.server.Propose(t.Context(), group, []byte("during"))
			during <- err
		}()
		for old.status().Role == raft.RoleLeader {
			time.Sleep(10 * time.Millisecond)
		}
		for range 60 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			require.Error(t, old.server.Barrier(ctx, group), "the question waits for the disk, too")
			cancel()
		}
		require.NoError(t, <-during)
		before := sent[old.id].Load()
		release()
		synctest.Wait()
		require.Less(t, sent[old.id].Load()-before, int64(20), "a minute's answers")
		c.propose("after")
		require.NoError(t, old.server.Barrier(t.Context(), group))
		c.awaitSameState()
	})
}
