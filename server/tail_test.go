package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTailDropsEntriesThatNoFollowerNeeds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		c.propose("first")
		c.awaitSameState()
		c.isolate(c.others(leader)[0])
		for range 60 {
			_, err := leader.server.Propose(t.Context(), group, make([]byte, 100<<10))
			require.NoError(t, err)
		}
		require.Greater(t, leader.status().TailBytes, int64(6000<<10), "a follower lacks them")
		time.Sleep(2 * electionTimeoutMax) // the follower becomes unreachable
		require.Less(t, leader.status().TailBytes, int64(4300<<10), "it is unreachable")
		c.net.Heal()
		c.awaitSameState()
		for _, m := range c.members {
			require.InDelta(t, 4196<<10, m.status().TailBytes, 100<<10, "server %d", m.id)
		}
	})
}
