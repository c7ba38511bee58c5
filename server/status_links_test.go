package server_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// linkDirection is from one server to another.
type linkDirection [2]raft.ServerID

// firewalled is a transport that reports no connection in one direction.
type firewalled struct {
	transport.Transport
	self    raft.ServerID
	blocked *atomic.Value
}

func (f firewalled) Status() transport.Status {
	s := f.Transport.Status()
	for i, p := range s.Peers {
		s.Peers[i].Connected = p.Connected && f.blocked.Load() != linkDirection{f.self, p.ID}
	}
	return s
}

func (f firewalled) VisitedBy(id raft.ServerID, _ raft.StoreID) bool {
	return f.blocked.Load() != linkDirection{id, f.self}
}

func TestBothEndsReportALinkThatFailsInOneDirectionButNotARestart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var blocked atomic.Value
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				id, err := o.Log.Identity()
				require.NoError(t, err)
				o.Transport = firewalled{o.Transport, id.Server, &blocked}
			}
		}).start()
		leader := c.leader()
		a, b := c.others(leader)[0], c.others(leader)[1]
		type links = map[raft.ServerID][]uint64
		reportedAfter := func(pause time.Duration) links {
			time.Sleep(pause)
			reports, err := internals.Of(leader.server).Survey(t.Context())
			require.NoError(t, err)
			broken := links{}
			for _, r := range reports {
				if len(r.BrokenLinks) > 0 {
					broken[r.Server] = r.BrokenLinks
				}
			}
			return broken
		}
		blocked.Store(linkDirection{a.id, b.id})
		require.Empty(t, reportedAfter(3*time.Second))
		require.Equal(t, links{a.id: {uint64(b.id)}, b.id: {uint64(a.id)}}, reportedAfter(10*time.Second))
		blocked.Store(linkDirection{})
		require.Empty(t, reportedAfter(0))

		b.stop()
		time.Sleep(time.Minute)
		blocked.Store(linkDirection{a.id, b.id}) // as while a waits for its next attempt to connect
		b.start()
		require.Equal(t, links{a.id: {uint64(b.id)}}, reportedAfter(3*time.Second))
	})
}
