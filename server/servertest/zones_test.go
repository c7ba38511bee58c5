package servertest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startInZones starts a server for each letter, which is its zone. "-" is none.
func startInZones(t *testing.T, letters string, follow bool) (*servertest.Cluster, context.Context) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	o := shardedOptions(func() statemachine.StateMachine { return kv.New() })
	o.Servers = len(letters)
	o.Configure = func(id raft.ServerID, o *server.Options) {
		o.ShardsFollowVoters = follow
		if zone := letters[id-1 : id]; zone != "-" {
			o.Profile.Tags = map[string]string{"zone": zone}
		}
	}
	return servertest.Start(t, o), ctx
}

func TestLossOfTheSmallerZoneStopsWhatTheStatusSaysAndNothingIfShardsFollowTheVoters(t *testing.T) {
	slowtest.Mark(t)
	for _, follow := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			const shards = 16
			c, ctx := startInZones(t, "aaabb", follow)
			set, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: shards})
			require.NoError(t, err)
			require.NoError(t, c.Client().Balance(ctx, client.BalanceOptions{}))
			require.NoError(t, c.Settle(ctx))
			own := c.Server(1).Status()
			remote, err := c.Client().Status(ctx)
			require.NoError(t, err)
			require.Equal(t, own.Zones, remote.Zones)

			require.NoError(t, c.Crash(4))
			require.NoError(t, c.Crash(5))
			stopped := 0
			for i := range shards {
				limited, cancel := context.WithTimeout(ctx, 10*time.Second)
				if _, err := set.Shard(i).Propose(limited, kv.Put([]byte("key"), nil)); err != nil {
					stopped++
				}
				cancel()
			}
			require.Equal(t, follow, stopped == 0)
			text, err := monitor.JSON(own) // C, C++ and Python get this text.
			require.NoError(t, err)
			require.Contains(t, string(text), fmt.Sprintf(`"zones":[{"servers":[1,2,3],"stopped_groups":[1],"stopped_shards":%d,"zone":"a"},`+
				`{"servers":[4,5],"stopped_groups":[],"stopped_shards":%d,"zone":"b"}]`, shards-stopped, stopped))
		})
	}
}

func TestDrainKeepsTheVoteInItsZoneIfShardsFollowTheVoters(t *testing.T) {
	slowtest.Mark(t)
	for follow, successor := range map[bool]raft.ServerID{false: 4, true: 5} {
		bubble.Test(t, func(t *testing.T) {
			c, ctx := startInZones(t, "aabba", follow)
			_, err := c.Client().ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{
				{Kind: raft.ChangeDemote, Member: raft.Member{ID: 4}}, {Kind: raft.ChangeDemote, Member: raft.Member{ID: 5}},
			}})
			require.NoError(t, err)
			_, err = c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 2})
			require.NoError(t, err)
			require.NoError(t, c.Settle(ctx))
			require.NoError(t, c.Client().Drain(ctx, 1, client.DrainOptions{}))
			at, err := c.Client().Members(ctx)
			require.NoError(t, err)
			require.Equal(t, successor, at.Membership.Voters[2].ID)
		})
	}
}

func TestOnlyServerWithoutAZoneHasANote(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c, ctx := startInZones(t, "ab-", false)
		require.NoError(t, c.Settle(ctx))
		time.Sleep(time.Second) // for the heartbeats that spread the tags
		require.Empty(t, c.Server(1).Status().Notes)
		require.Contains(t, fmt.Sprint(c.Server(3).Status().Notes), "the only server without a zone")
	})
}

func TestZonesWithSimilarNamesHaveANote(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c, ctx := startInZones(t, "aAb", false)
		require.NoError(t, c.Settle(ctx))
		time.Sleep(time.Second) // for the heartbeats that spread the tags
		require.Contains(t, fmt.Sprint(c.Server(1).Status().Notes), `the zones "A" and "a" differ only`)
		require.Empty(t, c.Server(3).Status().Notes)
	})
}
