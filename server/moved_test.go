package server_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// All servers restart at new addresses. Their configuration has the new addresses, but the membership still has the old
// ones.
func TestServersThatHaveAllMovedFindEachOther(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		c.awaitSameState()
		addresses := make(map[raft.ServerID]string)
		for k, m := range c.members {
			m.crash(uint64(k))
			addresses[m.id] = memnet.Address(m.id + 10)
		}
		c.options = func(o *server.Options) {
			identity, err := o.Log.Identity()
			require.NoError(t, err)
			o.Transport = c.net.Transport(transport.Local{
				Cluster: identity.Cluster, Server: identity.Server, Store: identity.Store, Run: raft.RunID(identity.Server) << 40,
				Address: addresses[identity.Server], // the server is reachable only at this address
			})
			o.Group.Founders, o.Addresses = nil, addresses
		}
		c.start()
		c.propose("after")
		c.awaitSameState()
		leader := c.leader()
		require.Equal(t, memnet.Address(leader.id), leader.status().Membership.Voters[leader.id-1].Address, "nobody has written it down")
		var hint *server.NotLeaderError
		require.Eventually(t, func() bool {
			_, err := c.others(leader)[0].server.Propose(t.Context(), group, nil)
			return errors.As(err, &hint)
		}, time.Minute, time.Millisecond)
		require.Equal(t, leader.id, hint.Leader)
	})
}
