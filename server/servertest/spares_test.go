package servertest_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const replaceAfter = 5 * time.Second

// spareCluster is a cluster in virtual time that replaces dead servers.
type spareCluster struct {
	*servertest.Cluster
	t   *testing.T
	ctx context.Context
}

// startSpareCluster starts the voters. The servers in marked are spares whenever they run.
func startSpareCluster(t *testing.T, voters int, after time.Duration, marked ...raft.ServerID) spareCluster {
	o := shardedOptions(func() statemachine.StateMachine { return kv.New() })
	o.Servers = voters
	o.Configure = func(id raft.ServerID, o *server.Options) {
		o.ReplaceAfter = after
		if slices.Contains(marked, id) {
			o.Profile.Mark = server.MarkSpare
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	return spareCluster{servertest.Start(t, o), t, ctx}
}

// addLearner adds a server to the default group and to the given ones.
func (c spareCluster) addLearner(groups ...raft.GroupID) {
	added, err := c.Add()
	require.NoError(c.t, err)
	require.NoError(c.t, c.Start(added.ID))
	for _, group := range groups {
		openKVGroup(c.t, c.Server(added.ID), group)
	}
	for _, group := range append(groups, raft.DefaultGroup) {
		_, err = c.Client().Group(group).ChangeMembership(c.ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: added}}})
		require.NoError(c.t, err)
	}
	require.NoError(c.t, c.Settle(c.ctx))
}

func (c spareCluster) requireVoters(group raft.GroupID, want ...raft.ServerID) {
	c.t.Helper()
	at, err := c.Client().Group(group).Members(c.ctx)
	require.NoError(c.t, err)
	var voters []raft.ServerID
	for _, m := range at.Membership.Voters {
		voters = append(voters, m.ID)
	}
	require.Equal(c.t, want, voters, "group %d", group)
	require.Len(c.t, at.Membership.Members(), len(c.IDs()), "group %d", group)
}

func (c spareCluster) requireSpares(marked, ready int, note string) {
	c.t.Helper()
	leader, err := c.Leader(c.ctx)
	require.NoError(c.t, err)
	st := c.Server(leader).Status()
	require.Equal(c.t, [2]int{marked, ready}, [2]int{st.Groups[0].Spares, st.Groups[0].SparesReady})
	require.Regexp(c.t, note, strings.Join(st.Notes, "\n"))
}

func TestSpareTakesTheVoteInEveryQuietGroupAndTheReturnedServerIsTheNextSpare(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startSpareCluster(t, 3, replaceAfter, 3, 4)
		for _, id := range c.IDs() {
			openKVGroup(t, c.Server(id), 7, 1, 2, 3)
		}
		c.addLearner(7)
		time.Sleep(replaceAfter)
		c.requireSpares(2, 1, "^$")

		require.NoError(t, c.Crash(3))
		time.Sleep(replaceAfter - time.Second)
		c.requireVoters(raft.DefaultGroup, 1, 2, 3)
		time.Sleep(replaceAfter)
		c.requireVoters(raft.DefaultGroup, 1, 2, 4)
		c.requireVoters(7, 1, 2, 4)
		c.requireSpares(2, 0, "no spare is ready: server 3")

		require.NoError(t, c.Start(3))
		openKVGroup(t, c.Server(3), 7)
		require.NoError(t, c.Settle(c.ctx))
		c.requireVoters(raft.DefaultGroup, 1, 2, 4)
		require.NoError(t, c.Crash(1))
		time.Sleep(2 * replaceAfter)
		c.requireVoters(raft.DefaultGroup, 2, 3, 4)
		c.requireVoters(7, 2, 3, 4)
		c.requireSpares(2, 0, `no spare is left: the marked servers \[3 4\] are voters`)
	})
}

func TestNoVoteMovesWithoutTheMarkOrWithoutTheSetting(t *testing.T) {
	for after, marked := range map[time.Duration][]raft.ServerID{replaceAfter: nil, 0: {4}} {
		bubble.Test(t, func(t *testing.T) {
			c := startSpareCluster(t, 3, after, marked...)
			c.addLearner()
			require.NoError(t, c.Crash(3))
			time.Sleep(3 * replaceAfter)
			c.requireVoters(raft.DefaultGroup, 1, 2, 3)
			require.Equal(t, after == 0, strings.Contains(strings.Join(c.Server(4).Status().Notes, ""), "timing.replace_after is not set"))
		})
	}
}

func TestShardsAndVotesMoveOnlyForOneSilentServerAndOutsideAPause(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		c := startSpareCluster(t, 5, replaceAfter, 6, 7)
		c.addLearner()
		c.addLearner()
		set, err := c.Client().CreateShards(c.ctx, "users", client.ShardOptions{Kind: "kv", Count: 14})
		require.NoError(t, err)
		for i := range 32 {
			key := fmt.Sprint("key ", i)
			_, err := set.For(key).Propose(c.ctx, kv.Put([]byte(key), []byte(key)))
			require.NoError(t, err)
		}
		require.NoError(t, c.Settle(c.ctx))
		expect := func(voters ...raft.ServerID) (replicas map[raft.ServerID]int) {
			t.Helper()
			time.Sleep(4 * replaceAfter)
			c.requireVoters(raft.DefaultGroup, voters...)
			c.requireVoters(catalog.Group, voters...)
			sets, err := c.Client().ListShards(c.ctx)
			require.NoError(t, err)
			replicas = make(map[raft.ServerID]int)
			for _, shard := range sets[0].Shards {
				require.Len(t, shard.Servers, 3)
				for _, id := range shard.Servers {
					replicas[id]++
				}
			}
			return replicas
		}

		require.NoError(t, c.Client().PauseBalancing(c.ctx, true))
		require.NoError(t, c.Crash(1))
		require.Equal(t, 6, expect(1, 2, 3, 4, 5)[1], "balancing is paused")
		require.NoError(t, c.Crash(7))
		require.NoError(t, c.Client().PauseBalancing(c.ctx, false))
		require.Equal(t, 6, expect(1, 2, 3, 4, 5)[1], "a learner with shards is silent too")
		require.NoError(t, c.Start(7))
		require.Zero(t, expect(2, 3, 4, 5, 6)[1])
		require.NoError(t, c.Crash(2))
		require.Zero(t, expect(3, 4, 5, 6, 7)[2], "server 1 blocks nothing")
		require.NoError(t, c.Crash(3))
		require.Zero(t, expect(3, 4, 5, 6, 7)[3], "shards need no spare")

		for id := range raft.ServerID(3) {
			require.NoError(t, c.Start(id+1))
		}
		require.Equal(t, 6, expect(3, 4, 5, 6, 7)[1], "a server that returns gets its share")
		for i := range 32 {
			key := fmt.Sprint("key ", i)
			result, err := set.For(key).Query(c.ctx, kv.Get([]byte(key)))
			require.NoError(t, err)
			value, _, err := kv.DecodeGet(result)
			require.NoError(t, err)
			require.Equal(t, key, string(value))
		}
	})
}
