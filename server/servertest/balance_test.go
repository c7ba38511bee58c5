package servertest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestBalanceWaitsForAPreferredLeaderOnlyWhileItIsNear(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		const far = 3
		c, ctx := startInZones(t, "---", false)
		_, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 3})
		require.NoError(t, err)
		require.NoError(t, c.Settle(ctx))
		shardsLedAfterBalance := func(delay time.Duration) (led int) {
			for _, near := range []raft.ServerID{1, 2} {
				require.NoError(t, c.Network().SetFaultsBetween(far, near, memnet.Faults{DelayMin: delay, DelayMax: delay}))
			}
			if delay > 0 { // Take the leadership away.
				require.NoError(t, c.Stop(far))
				require.NoError(t, c.Start(far))
			}
			require.NoError(t, c.Client().Balance(ctx, client.BalanceOptions{}))
			for _, g := range c.Server(far).Status().Groups {
				if g.Group > wire.CatalogGroup && g.Role == raft.RoleLeader {
					led++
				}
			}
			return led
		}
		require.Zero(t, shardsLedAfterBalance(700*time.Millisecond))
		require.Equal(t, 1, shardsLedAfterBalance(0))
	})
}
