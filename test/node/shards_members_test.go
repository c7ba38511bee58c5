package oarlock_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// operationSteps is the number of random operations on the servers of a cluster with shards.
const operationSteps = 4

// operator returns a client that depends on no single node, with addresses for the given number of servers.
func (c *shardCluster) operator(servers int) *client.Client {
	o := client.Options{Cluster: c.Any().Server().Status().Identity.Cluster}
	for id := range servers {
		o.Servers = append(o.Servers, c.options(oarlock.ServerID(id+1)).Address)
	}
	cluster, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cluster.Close()) })
	return cluster
}

func (c *shardCluster) loseDisk(id oarlock.ServerID) {
	c.Stop(id)
	require.NoError(c.t, os.RemoveAll(c.Dir(id)))
}

func (c *shardCluster) tryReplace(ctx context.Context, id oarlock.ServerID) (*oarlock.Node, error) {
	o := c.options(id)
	o.ReplaceDisk = true
	return oarlock.Join(ctx, o, c.RunningAddresses()...)
}

func (c *shardCluster) members(cluster *client.Client, group raft.GroupID) raft.Membership {
	at, err := cluster.Group(group).Members(c.ctx)
	require.NoError(c.t, err)
	return at.Membership
}

// requireOnlyCurrentStores asks the leader of every group, not the catalog, whether all its members belong to the cluster.
func (c *shardCluster) requireOnlyCurrentStores(cluster *client.Client, set *oarlock.Shards) {
	first := c.members(cluster, raft.DefaultGroup)
	require.ElementsMatch(c.t, first.Voters, c.members(cluster, catalog.Group).Voters)
	require.ElementsMatch(c.t, first.Learners, c.members(cluster, catalog.Group).Learners)
	for number, shard := range set.All() {
		at, err := shard.Members(c.ctx)
		require.NoError(c.t, err)
		require.Subset(c.t, first.Members(), at.Membership.Voters, "shard %d", number)
		require.GreaterOrEqual(c.t, len(at.Membership.Voters), 3, "shard %d", number)
	}
}

func (c *shardCluster) drainAndRemove(cluster *client.Client, set *oarlock.Shards, id oarlock.ServerID) {
	require.NoError(c.t, cluster.Drain(c.ctx, id, client.DrainOptions{}))
	for number, shard := range set.All() {
		at, err := shard.Members(c.ctx)
		require.NoError(c.t, err)
		// A leader may still be giving up an earlier move to the server, which has no replica and cannot become a voter.
		votes := slices.ContainsFunc(at.Membership.Voters, func(m raft.Member) bool { return m.ID == id })
		require.False(c.t, votes || at.Membership.Joint() && slices.ContainsFunc(at.Membership.WantedVoters, func(m raft.Member) bool { return m.ID == id }),
			"shard %d: %+v", number, at)
	}
	if n := c.Nodes[id]; n != nil {
		require.Equal(c.t, 2, n.Server().GroupCount())
		require.NoError(c.t, n.Leave(c.ctx))
		delete(c.Nodes, id)
	} else {
		require.NoError(c.t, c.Any().Remove(c.ctx, id))
	}
}

func TestRandomOperationsOnServersKeepEveryShardWhole(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	random, c := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), newShardCluster(t, 3, nil)
	ctx, cancel := context.WithTimeout(t.Context(), (2+operationSteps)*time.Minute)
	defer cancel()
	c.ctx = ctx
	c.create("users", 6)
	cluster, next := c.operator(3+operationSteps), oarlock.ServerID(4)
	set, err := cluster.Shards(c.ctx, "users")
	require.NoError(t, err)
	defer c.load(set, make([]int, 6))()
	for step := range operationSteps {
		id, choice := c.Running()[random.IntN(len(c.Nodes))], random.IntN(6)
		t.Log("step", step, "choice", choice, "server", id, "of", c.Running())
		switch {
		case choice == 0:
			c.loseDisk(id)
			c.Add(id)(c.tryReplace(c.ctx, id))
		case choice <= 3 && len(c.Nodes) < 7 || len(c.Nodes) == 3:
			voters := len(c.members(cluster, raft.DefaultGroup).Voters)
			c.join(next)
			require.Len(t, c.members(cluster, raft.DefaultGroup).Voters, min(voters+1, 5))
			next++
		default:
			if choice == 5 {
				c.Stop(id)
			}
			before := c.members(cluster, raft.DefaultGroup)
			c.drainAndRemove(cluster, set, id)
			require.Len(t, c.members(cluster, raft.DefaultGroup).Voters, min(len(before.Members())-1, len(before.Voters)))
		}
		c.requireOnlyCurrentStores(cluster, set)
	}
	require.NoError(t, cluster.Balance(c.ctx, client.BalanceOptions{}))
	var replicas []int
	for _, n := range c.Nodes {
		replicas = append(replicas, n.Server().GroupCount()-2)
	}
	require.LessOrEqual(t, slices.Max(replicas)-slices.Min(replicas), 1, replicas)
}

func TestServersBeyondFiveJoinAsLearnersAndTakeOverFromADrainedVoter(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	c.create("users", 4)
	cluster := c.operator(6)
	require.ErrorContains(t, c.Any().Remove(c.ctx, 3), "add a server")
	require.ErrorIs(t, c.Any().Drain(c.ctx, 3), oarlock.ErrPlacement)

	var joins sync.WaitGroup
	nodes, errs, addresses := make([]*oarlock.Node, 3), make([]error, 3), c.RunningAddresses()
	for i := range nodes {
		o := c.options(oarlock.ServerID(4 + i))
		joins.Go(func() { nodes[i], errs[i] = oarlock.Join(c.ctx, o, addresses...) })
	}
	joins.Wait()
	for i := range nodes {
		c.Add(oarlock.ServerID(4+i))(nodes[i], errs[i])
	}
	members := c.members(cluster, raft.DefaultGroup)
	require.Len(t, members.Voters, 5)
	learner := members.Learners[0].ID
	require.NoError(t, c.Nodes[learner].WaitReady(c.ctx))
	require.NoFileExists(t, datadir.Dir(c.Dir(learner)).Path(datadir.JoiningName))
	c.Stop(learner)
	c.join(learner)
	require.Equal(t, members, c.members(cluster, raft.DefaultGroup))
	require.NoError(t, cluster.Balance(c.ctx, client.BalanceOptions{}))

	require.ErrorContains(t, c.Nodes[1].Leave(c.ctx), "member drain 1")
	c.Stop(1)
	require.NoError(t, c.Any().Drain(c.ctx, 1))
	require.NoError(t, c.Any().Drain(c.ctx, 1))
	members = c.members(cluster, catalog.Group)
	require.Len(t, members.Voters, 5)
	require.Equal(t, oarlock.ServerID(1), members.Learners[0].ID)
	require.NoError(t, c.Any().Remove(c.ctx, 1))
}

func TestReplacementWaitsForEveryShardAndProtectsTheirMajorities(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	var refuses atomic.Bool
	refused := make(chan struct{}, 1)
	c := newShardCluster(t, 5, func(o *oarlock.Options) {
		kind := o.Kinds["words"]
		o.Kinds["words"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
			if !refuses.Load() {
				return kind.New(g)
			}
			select {
			case refused <- struct{}{}:
			default:
			}
			return nil, errors.New("not now")
		}}
	})
	c.create("users", 1)
	cluster, counts := c.operator(5), make([]int, 2)
	set, err := cluster.Shards(c.ctx, "users")
	require.NoError(t, err)
	c.load(set, counts)()
	sets, err := cluster.ListShards(c.ctx)
	require.NoError(t, err)
	first, second := sets[0].Shards[0].Servers[0], sets[0].Shards[0].Servers[1]

	// The default group and the catalog accept the new store, but the shard cannot.
	c.loseDisk(first)
	refuses.Store(true)
	for range 2 {
		ctx, cancel := context.WithCancel(c.ctx)
		go func() { <-refused; <-refused; <-refused; cancel() }()
		_, err = c.tryReplace(ctx, first)
		require.ErrorIs(t, err, context.Canceled)
	}
	refuses.Store(false)

	c.Stop(second)
	replace := raft.Change{Kind: raft.ChangeReplace, Member: raft.Member{ID: second, Address: c.Address(second), Store: raft.StoreID{1}}}
	_, err = cluster.ChangeAllGroups(c.ctx, raft.MembershipChange{Changes: []raft.Change{replace}}, client.AllGroupsOptions{RetryTime: 1})
	require.ErrorIs(t, err, client.ErrChangeUnsafe)
	require.ErrorContains(t, err, "users/0")
	c.start(second)

	c.Add(first)(c.tryReplace(c.ctx, first))
	c.loseDisk(second)
	c.Add(second)(c.tryReplace(c.ctx, second))
	c.requireOnlyCurrentStores(cluster, set)
	c.load(set, counts)()
}

func TestForcedRemovalOfADeadServerLeavesTwoWorkingReplicas(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	set := c.create("users", 2)
	cluster := c.Any().Client()
	c.Stop(3)
	remove := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 3}}}, Forced: true}
	_, err := cluster.ChangeAllGroups(c.ctx, remove, client.AllGroupsOptions{})
	require.NoError(t, err)
	for _, shard := range set.All() {
		require.Len(t, c.members(cluster, shard.ChosenGroup()).Voters, 2)
	}
	c.load(set, make([]int, 4))()
}

func TestDrainNamesAStuckShardAndEndsAfterItsRecovery(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 5, nil)
	c.create("users", 1)
	cluster := c.operator(5)
	sets, err := cluster.ListShards(c.ctx)
	require.NoError(t, err)
	shard := sets[0].Shards[0]
	drained, replaced := shard.Servers[0], shard.Servers[1]
	c.loseDisk(drained)
	c.loseDisk(replaced)

	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	err = cluster.Drain(ctx, drained, client.DrainOptions{Progress: func(p client.MoveProgress) {
		if len(p.Stuck) > 0 && strings.Contains(p.Stuck[0].Problem, "no majority") {
			cancel()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorContains(t, err, "stuck: users/0 (no majority")

	// The retired group keeps its members for ever, and must not hold anything up.
	_, err = cluster.RecoverShard(c.ctx, shard.Group, client.RecoverOptions{})
	require.NoError(t, err)
	c.Add(replaced)(c.tryReplace(c.ctx, replaced))
	require.NoError(t, cluster.Drain(c.ctx, drained, client.DrainOptions{}))
	require.NoError(t, c.Any().Remove(c.ctx, drained))
	require.NoError(t, cluster.Balance(c.ctx, client.BalanceOptions{}))
}

func TestJoinCoversOpenedGroupsBesideShards(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, func(o *oarlock.Options) {
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			return open(2, &counter{}, 1)
		}
	})
	c.create("users", 1)
	c.join(2)
	without := c.options(3)
	without.OpenGroups = nil
	third, err := oarlock.Join(c.ctx, without, c.RunningAddresses()...)
	require.NoError(t, err)
	closeAtCleanup(t, third)
	require.Contains(t, strings.Join(third.Status().Problems, "\n"), "but not groups [2],")
	for group, voters := range map[raft.GroupID]int{raft.DefaultGroup: 3, 2: 2, catalog.Group: 3} {
		require.Len(t, c.members(c.Any().Client(), group).Voters, voters, "group %d", group)
	}
}

func removalOf(servers ...raft.ServerID) raft.MembershipChange {
	change := raft.MembershipChange{Forced: true}
	for _, id := range servers {
		change.Changes = append(change.Changes, raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: id}})
	}
	return change
}

func TestForcedRemovalMovesTheShardsFirstAndPromotesALearner(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, counts := newShardCluster(t, 3, nil), make([]int, 4)
	c.load(c.create("users", 2), counts)()
	cluster := c.operator(6)
	require.NoError(t, cluster.PauseBalancing(c.ctx, true))
	c.join(4)
	c.join(5)
	c.join(6)
	parts, err := cluster.ChangeAllGroups(c.ctx, removalOf(1, 2, 3), client.AllGroupsOptions{})
	require.NoError(t, err)
	require.Len(t, parts[0].Members.Membership.Voters, 3)
	c.Stop(1, 2, 3)
	c.load(c.create("users", 2), counts)()
}

func TestCatalogFollowsAChangeThatRemovesAllItsVoters(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, counts := newShardCluster(t, 3, nil), make([]int, 4)
	c.load(c.create("users", 2), counts)()
	cluster, swap := c.operator(6), removalOf(1, 2, 3)
	for id := raft.ServerID(4); id <= 6; id++ {
		c.join(id)
		demotion := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeDemote, Member: raft.Member{ID: id}}}}
		_, err := cluster.ChangeAllGroups(c.ctx, demotion, client.AllGroupsOptions{})
		require.NoError(t, err)
		swap.Changes = append(swap.Changes, raft.Change{Kind: raft.ChangePromote, Member: raft.Member{ID: id}})
	}
	_, err := cluster.ChangeAllGroups(c.ctx, swap, client.AllGroupsOptions{})
	require.NoError(t, err)
	c.Stop(1, 2, 3)
	c.load(c.create("users", 2), counts)()
}

func TestLeaderKeepsTheShardsWhenASingleServerMoves(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, counts := newShardCluster(t, 1, nil), make([]int, 4)
	c.load(c.create("users", 2), counts)()
	cluster, swap := c.operator(2), removalOf(1)
	swap.Changes = append(swap.Changes, raft.Change{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: 2, Address: c.Address(2), Store: raft.StoreID{2}}})
	_, err := cluster.ChangeMembership(c.ctx, swap)
	require.ErrorContains(t, err, "no other member can take it")

	c.join(2)
	require.ErrorContains(t, cluster.Drain(c.ctx, 1, client.DrainOptions{}), "member remove --force 1")
	_, err = cluster.ChangeMembership(c.ctx, removalOf(1)) // This call makes no checks of its own.
	require.NoError(t, err)
	require.Equal(t, []raft.ServerID{2}, c.firstShard().Servers)
	_, err = cluster.ChangeAllGroups(c.ctx, removalOf(1), client.AllGroupsOptions{})
	require.NoError(t, err)
	c.Stop(1)
	c.load(c.create("users", 2), counts)()
}

func TestRemovalOfDeadServersDoesNotWaitForTheirShard(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 5, nil)
	c.create("users", 1)
	dead := c.firstShard().Servers[:2]
	c.Stop(dead...)
	_, err := c.operator(5).ChangeMembership(c.ctx, removalOf(dead...))
	require.NoError(t, err)
}

func TestServerThatIsAddedBackErasesItsObsoleteReplicas(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	c.create("users", 1)
	c.create("deleted", 1)
	c.settle()
	cluster := c.operator(4)
	require.NoError(t, cluster.PauseBalancing(c.ctx, true))
	c.join(4)
	old, _ := c.members(cluster, raft.DefaultGroup).Member(3)
	c.Stop(3)
	_, err := cluster.ChangeAllGroups(c.ctx, removalOf(3), client.AllGroupsOptions{})
	require.NoError(t, err)
	require.NoError(t, cluster.DeleteShards(c.ctx, "deleted"))
	c.settle()

	c.start(3)
	_, err = cluster.ChangeAllGroups(c.ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddVoter, Member: old}}}, client.AllGroupsOptions{})
	require.NoError(t, err)
	require.Zero(t, c.settle()[3])
	c.Stop(3)
	c.start(3)
	require.NoError(t, c.Nodes[3].WaitReady(c.ctx))
	require.Empty(t, c.Nodes[3].Server().Status().UnopenedGroups)
}

func TestSixthServerAndADrainTakeAVoteFromAZoneWithTheMajority(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 5, func(o *oarlock.Options) { o.Tags = map[string]string{"zone": string("-xyzxxyz"[o.ID])} })
	c.create("users", 1)
	c.settle()
	c.join(6)
	cluster := c.operator(6)
	for _, group := range []raft.GroupID{raft.DefaultGroup, catalog.Group} {
		m := c.members(cluster, group)
		require.Len(t, m.Voters, 5)
		require.Contains(t, []raft.ServerID{4, 5}, m.Learners[0].ID)
	}

	c.join(7)
	require.NoError(t, cluster.Balance(c.ctx, client.BalanceOptions{}))
	_, err := cluster.ChangeAllGroups(c.ctx, raft.MembershipChange{Changes: []raft.Change{
		{Kind: raft.ChangePromote, Member: raft.Member{ID: c.members(cluster, raft.DefaultGroup).Learners[0].ID}},
		{Kind: raft.ChangeDemote, Member: raft.Member{ID: 6}},
	}}, client.AllGroupsOptions{})
	require.NoError(t, err)
	require.NoError(t, cluster.Drain(c.ctx, 2, client.DrainOptions{}))
	for _, group := range []raft.GroupID{raft.DefaultGroup, catalog.Group} {
		var zones []string
		for _, m := range c.members(cluster, group).Voters {
			zones = append(zones, c.options(m.ID).Tags["zone"])
		}
		require.ElementsMatch(t, []string{"x", "x", "y", "z", "z"}, zones)
	}
}
