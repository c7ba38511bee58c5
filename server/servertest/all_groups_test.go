package servertest_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

var allGroupsSeeds = flag.Uint64("allgroups.seeds", 3, "number of seeds for the randomized check of changes in all groups")

func startKVCluster(t *testing.T, servers int, seed uint64) *servertest.Cluster {
	return servertest.Start(t, servertest.Options{
		Servers: servers, Seed: seed + 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
	})
}

func openKVGroup(t *testing.T, s *server.Server, group raft.GroupID, initial ...raft.ServerID) {
	o := server.GroupOptions{ID: group, StateMachine: kv.New()}
	for _, id := range initial {
		o.Founders = append(o.Founders, raft.Member{ID: id, Address: memnet.Address(id)})
	}
	require.NoError(t, s.OpenGroup(o))
}

// placement has the voters of each group.
type placement map[raft.GroupID][]raft.ServerID

func (p placement) read(t *testing.T, c *client.Client) placement {
	found := make(placement)
	for group := range p {
		one, err := c.ForGroup(group)
		require.NoError(t, err)
		at, err := one.Members(t.Context())
		require.NoError(t, errors.Join(err, one.Close()))
		for _, m := range at.Membership.Voters {
			found[group] = append(found[group], m.ID)
		}
	}
	return found
}

// A new server takes the place of an old one in groups with random members. Calls are cut off at random times.
func TestChangeInAllGroupsIsCompleteExactlyIfItSucceeds(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *allGroupsSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { exchangeServer(t, seed) })
		})
	}
}

func exchangeServer(t *testing.T, seed uint64) {
	random, cluster := rand.New(rand.NewPCG(seed, 53)), startKVCluster(t, 4, seed)
	added, err := cluster.Add()
	require.NoError(t, err)
	require.NoError(t, cluster.Start(added.ID))
	old := raft.ServerID(1 + random.IntN(4))
	before, wanted := placement{1: {1, 2, 3, 4}}, make(placement)
	for group := raft.GroupID(2); group <= 6; group++ {
		spared := raft.ServerID(1 + random.IntN(4))
		before[group] = slices.DeleteFunc([]raft.ServerID{1, 2, 3, 4}, func(id raft.ServerID) bool {
			return id == spared && (id != old || group > 2)
		})
		for _, id := range before[group] {
			openKVGroup(t, cluster.Server(id), group, before[group]...)
		}
	}
	for group, voters := range before { // A group without the old server runs on all others, so it needs the new one too.
		wanted[group] = append(slices.DeleteFunc(slices.Clone(voters), func(id raft.ServerID) bool { return id == old }), added.ID)
	}
	change := raft.MembershipChange{Changes: []raft.Change{
		{Kind: raft.ChangeAddVoter, Member: added}, {Kind: raft.ChangeRemove, Member: raft.Member{ID: old}},
	}}
	c := cluster.Client()
	for _, k := range random.Perm(5) {
		_, err := c.ChangeAllGroups(t.Context(), change, client.AllGroupsOptions{})
		require.ErrorIs(t, err, client.ErrSeveralGroups)
		require.NotErrorIs(t, err, client.ErrUnknown)
		openKVGroup(t, cluster.Server(added.ID), raft.GroupID(2+k))
	}
	require.Equal(t, before, before.read(t, c))
	for limit := time.Millisecond; ; limit += time.Duration(random.Int64N(int64(limit))) {
		start := before.read(t, c)
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		_, err := c.ChangeAllGroups(ctx, change, client.AllGroupsOptions{})
		cancel()
		if err == nil {
			break
		}
		require.Less(t, limit, time.Minute, "%v", err)
		time.Sleep(time.Second) // A change that has begun continues.
		now := before.read(t, c)
		if !errors.Is(err, client.ErrUnknown) {
			require.Equal(t, start, now, "%v", err)
		}
		if slices.Equal(now[1], wanted[1]) {
			require.Equal(t, wanted, now, "the default group must come last")
		}
	}
	require.Equal(t, wanted, before.read(t, c))
}

func TestStatusOfManyGroupsArrivesInPages(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cluster := startKVCluster(t, 1, 0)
		want := []raft.GroupID{1}
		for group := raft.GroupID(3); len(want) < 600; group += 2 {
			want = append(want, group)
			openKVGroup(t, cluster.Server(1), group)
		}
		c, err := cluster.NewClient(client.Options{ResponseBytesMax: 300 << 10})
		require.NoError(t, err)
		groups, err := c.Groups(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, groups)
		status, err := c.ServerStatus(t.Context(), cluster.Addresses()[0])
		require.NoError(t, err)
		require.Len(t, status.Groups, len(want))

		absent, err := c.ForGroup(2)
		require.NoError(t, err)
		status, err = absent.ServerStatus(t.Context(), cluster.Addresses()[0])
		require.NoError(t, errors.Join(err, absent.Close()))
		require.Empty(t, status.Groups)
	})
}
