package server_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// problemTransport is a transport that reports a problem with some peers.
type problemTransport struct {
	transport.Transport
	handler transport.Handler
	peers   []raft.ServerID
}

func (n *problemTransport) Start(h transport.Handler) error {
	n.handler = h
	return n.Transport.Start(h)
}

func (n *problemTransport) Status() transport.Status {
	s := n.Transport.Status()
	s.Peers = nil
	for _, id := range n.peers {
		s.Peers = append(s.Peers, transport.PeerStatus{ID: id, Trouble: "large packets are lost"})
	}
	return s
}

func TestNetworkProblemsAreReportedOnlyForMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		net := &problemTransport{peers: []raft.ServerID{2, 9}} // server 9 is not a member
		events := server.NewSubscription(1000)
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				if net.Transport == nil {
					net.Transport, o.Transport, o.Subscription = o.Transport, net, events
				}
			}
		}).start()
		c.leader()
		s := c.members[0].server
		require.Equal(t, []string{"large packets are lost"}, s.Status().Troubles)
		h := net.handler.(transport.ProblemHandler)
		for _, id := range net.peers {
			h.PeerTrouble(id, raft.StoreID{}, errors.New("large packets are lost"))
			h.PeerTrouble(id, raft.StoreID{}, nil)
		}
		var reported []raft.ServerID
		for len(events.Events()) > 0 {
			if e := <-events.Events(); e.Kind == server.EventProblem && e.Err.Error() == "large packets are lost" {
				reported = append(reported, e.Server)
			}
		}
		require.Equal(t, []raft.ServerID{2}, reported)
		net.peers = nil
		require.Empty(t, s.Status().Troubles)
	})
}

func TestStatusReportsAFailingLogger(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var full atomic.Bool
		full.Store(true)
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.Logger = slog.New(fullDiskHandler{slog.DiscardHandler, full.Load})
			}
		}).start()
		c.leader()
		status := c.members[0].server.Status()
		require.Len(t, status.Troubles, 1)
		require.Contains(t, status.Troubles[0], "no space left on device")
		full.Store(false)
		time.Sleep(time.Minute)
		require.Empty(t, c.members[0].server.Status().Troubles)
	})
}

func TestStatusHasTheLatencyOfEachStage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		const there, commands = 7 * time.Millisecond, 20
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: there, DelayMax: there}))
		synctest.Wait()
		before := leader.server.Status().Latency
		for range commands {
			c.propose("a command")
		}
		synctest.Wait() // A command is answered before its apply job is counted.
		after := leader.server.Status().Latency
		require.EqualValues(t, commands, after.Replication.Count-before.Replication.Count)
		require.Equal(t, commands*2*there, after.Replication.Sum-before.Replication.Sum, "there and back: disks take no time here")
		require.EqualValues(t, commands, after.Queue.Count-before.Queue.Count)
		require.EqualValues(t, commands, after.Apply.Count-before.Apply.Count)
		require.Equal(t, before.Queue.Sum+before.Apply.Sum, after.Queue.Sum+after.Apply.Sum, "nor do machines")
		require.Greater(t, after.Disk.Count, before.Disk.Count)
		for _, m := range c.others(leader) {
			l := m.server.Status().Latency
			require.NotZero(t, l.Disk.Count, "a follower saves")
			require.Zero(t, l.Queue.Count+l.Replication.Count+l.Apply.Count, "and the rest is the leader's")
		}
	})
}

func TestStatusCountsElectionsAndEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		old := c.leader()
		require.NotZero(t, old.server.Status().Elections)
		require.NotZero(t, old.server.Status().Events[server.EventRole])
		var st server.Status
		for taken := range 100 { // Status races with the rest of the turn that answered TakeSnapshot
			c.propose("a command")
			require.NoError(t, old.server.TakeSnapshot(t.Context(), group))
			st = old.server.Status()
			require.EqualValues(t, taken+1, st.Events[server.EventSnapshot])
		}
		require.NotZero(t, st.Groups[0].SnapshotBytes)
		require.NotContains(t, st.Events, server.EventTrace)
	})
}

// blockedHandler is a log handler that blocks until its channel is closed.
type blockedHandler struct{ release chan struct{} }

func (blockedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h blockedHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h blockedHandler) WithGroup(string) slog.Handler          { return h }
func (h blockedHandler) Handle(context.Context, slog.Record) error {
	<-h.release
	return nil
}

func TestBlockedLoggerDelaysNeitherCommandsNorClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := blockedHandler{make(chan struct{})}
		defer close(log.release)
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Logger = slog.New(log) }
		}).start()
		require.Equal(t, "1", c.propose("a"))
		c.leader().crash(0)
		require.Equal(t, "2", c.propose("b"))
		for _, m := range c.members {
			if m.server == nil {
				continue
			}
			before := time.Now()
			m.stop() // fails the test if Close fails or leaves the Raft log open
			require.Less(t, time.Since(before), 3*time.Second)
		}
	})
}

// fullDiskHandler is a log handler that fails while full returns true.
type fullDiskHandler struct {
	slog.Handler
	full func() bool
}

func (h fullDiskHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h fullDiskHandler) Handle(ctx context.Context, r slog.Record) error {
	if h.full() {
		return errors.New("no space left on device")
	}
	return h.Handler.Handle(ctx, r)
}

func (h fullDiskHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return fullDiskHandler{h.Handler.WithAttrs(attrs), h.full}
}

func TestStatusCountsLostLogLines(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.Logger = slog.New(fullDiskHandler{slog.DiscardHandler, func() bool { return true }})
			}
		}).start()
		c.leader()
		synctest.Wait() // The logger has its own goroutine.
		require.Positive(t, c.members[0].server.Status().LogLinesLost)
	})
}
