package oarlock_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/server/servertest"
)

// In the end, none of the shard's first three servers has it.
func TestModelWorksAsAShardThatMoves(t *testing.T) {
	type state struct{ Sum int }
	newModel := func() (*oarlock.Model[*state, int, int], *oarlock.Command[*state, int, int], *oarlock.Query[int, int]) {
		m := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, n int) (int, error) { s.Sum += n; return s.Sum, nil })
		times := oarlock.NewCommand(m, "times", func(s *state, _ oarlock.Entry, n int) (int, error) { s.Sum *= n; return s.Sum, nil })
		return m, times, oarlock.NewQuery(m, "above", func(s *state, n int) (int, error) {
			if s.Sum <= n {
				return 0, oarlock.NotYet()
			}
			return s.Sum, nil
		})
	}
	before, times, above := newModel()
	after, _, _ := newModel()
	after.Version(2, func(s *state, _ oarlock.Entry) error { s.Sum += 1000; return nil }, nil)
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		cluster := servertest.Start(t, servertest.Options{
			Servers: 6, Machine: func(oarlock.ServerID) oarlock.StateMachine { return &counter{} },
			Kinds: upgradedKinds(before.New, after.New),
		})
		set, info, free := createOneShard(ctx, t, cluster)
		shard := set.For("any key")
		sum, index, err := before.ProposeIndexed(ctx, shard, 2)
		require.NoError(t, err)
		require.Equal(t, 2, sum)
		awaited, fed := make(chan string, 1), make(chan string, 10)
		go func() { awaited <- fmt.Sprint(above.Ask(ctx, shard, 2000)) }()
		go func() {
			for item, err := range shard.Feed(ctx, index, feed.Options{}) {
				n, _, _ := times.Decode(item.Command)
				fed <- fmt.Sprint(n, err)
			}
		}()
		require.Equal(t, "0 <nil>", <-fed)

		for i, from := range info.Servers {
			status, err := shard.Upgrade(ctx, client.UpgradeShow)
			require.NoError(t, err)
			require.Less(t, status.Version, uint64(2), "a member lacks version 2")
			require.NoError(t, cluster.Client().MoveShard(ctx, info.Group, from, free[i]))
			time.Sleep(10 * time.Second) // virtual
			_, err = times.Propose(ctx, shard, i+2)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(i+2, nil), <-fed)
		}
		require.Equal(t, fmt.Sprint((2*2*3+1000)*4, nil), <-awaited)
		checked, err := shard.Check(ctx, client.CheckNow)
		require.NoError(t, err)
		require.True(t, checked.Agrees() && len(checked.Replicas) == 3, "%+v", checked)
		members, err := shard.Members(ctx)
		require.NoError(t, err)
		require.Equal(t, free[0], members.Membership.Voters[0].ID)
		_, err = shard.Backup(ctx, new(bytes.Buffer), client.BackupOptions{})
		require.NoError(t, err)

		require.NoError(t, cluster.Client().DeleteShards(ctx, "sums"))
		_, err = times.Propose(ctx, shard, 1)
		require.ErrorIs(t, err, oarlock.ErrNoShards)
		require.True(t, oarlock.NotApplied(err))
		require.Contains(t, <-fed, oarlock.ErrNoShards.Error())
	})
}

// upgradedKinds gives the first three replicas the old program, and all later ones the new.
func upgradedKinds(old, upgraded func() oarlock.StateMachine) func(oarlock.ServerID) map[string]oarlock.Kind {
	var replicas atomic.Int32
	kind := oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) {
		if replicas.Add(1) <= 3 {
			return old(), nil
		}
		return upgraded(), nil
	}}
	return func(oarlock.ServerID) map[string]oarlock.Kind { return map[string]oarlock.Kind{"sum": kind} }
}

// createOneShard creates a set of one shard, and also returns the servers that do not have it.
func createOneShard(ctx context.Context, t *testing.T, cluster *servertest.Cluster) (*oarlock.Shards, client.ShardInfo, []oarlock.ServerID) {
	c := cluster.Client()
	set, err := c.CreateShards(ctx, "sums", oarlock.ShardOptions{Kind: "sum", Count: 1})
	require.NoError(t, err)
	require.NoError(t, c.PauseBalancing(ctx, true))
	require.NoError(t, cluster.Settle(ctx))
	sets, err := c.ListShards(ctx)
	require.NoError(t, err)
	info := sets[0].Shards[0]
	return set, info, slices.DeleteFunc(cluster.IDs(), func(id oarlock.ServerID) bool { return slices.Contains(info.Servers, id) })
}
