package server_test

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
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
		h := net.handler.(transport.TroubleHandler)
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
