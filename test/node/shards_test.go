package oarlock_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// shardCluster is a cluster of real nodes whose shards count words.
type shardCluster struct {
	*testcluster.Cluster[*oarlock.Node]
	t     *testing.T
	ctx   context.Context
	words *oarlock.Model[map[string]int, string, int]
	tune  func(*oarlock.Options) // may be nil
}

func newShardCluster(t *testing.T, servers int, tune func(*oarlock.Options)) *shardCluster {
	c := &shardCluster{Cluster: testcluster.New[*oarlock.Node](t), t: t, ctx: testcluster.Context(t), words: wordsModel(), tune: tune}
	for _, m := range c.Members(servers) {
		c.Add(m.ID)(oarlock.Create(c.options(m.ID), c.Members(servers)...))
	}
	return c
}

func (c *shardCluster) options(id oarlock.ServerID) oarlock.Options {
	o := clusterOptions(c.t, c.Cluster, id, &counter{})
	o.Kinds = map[string]oarlock.Kind{"words": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return c.words.New(), nil }}}
	if c.tune != nil {
		c.tune(&o)
	}
	return o
}

func (c *shardCluster) start(id oarlock.ServerID) { c.Add(id)(oarlock.Start(c.options(id))) }

func (c *shardCluster) join(id oarlock.ServerID) {
	c.Add(id)(oarlock.Join(c.ctx, c.options(id), c.Address(c.Running()[0])))
}

func (c *shardCluster) create(name string, count int) *oarlock.Shards {
	set, err := c.Any().CreateShards(c.ctx, name, oarlock.ShardOptions{Kind: "words", Count: count})
	require.NoError(c.t, err)
	return set
}

// settle waits until nothing is left to move, and every running server has exactly the replicas and leads exactly the
// groups that the catalog wants. It returns the number of replicas of each server.
func (c *shardCluster) settle() (replicas map[oarlock.ServerID]int) {
	c.t.Helper()
	testcluster.Retry(c.t, "the shards settle", func() (err error) {
		replicas, err = c.compare(c.catalog())
		return err
	})
	return replicas
}

func (c *shardCluster) compare(state *catalog.State) (replicas map[oarlock.ServerID]int, err error) {
	if changes := placement.Plan(state, placement.MovesMax); len(changes) > 0 {
		return nil, fmt.Errorf("planned: %+v", changes[0])
	}
	replicas = map[oarlock.ServerID]int{}
	for id, n := range c.Nodes {
		if s := state.Server(id); s == nil || !s.Registered || s.Down {
			return nil, fmt.Errorf("server %d is %+v", id, s)
		}
		for _, r := range state.Groups {
			status, open := n.Server().GroupStatus(r.ID)
			if r.Phase != catalog.Active || state.IsMoving(r) || r.HasLeavers() || open != slices.Contains(r.Wanted, id) ||
				open && c.Nodes[r.Leader] != nil && status.Leader != r.Leader {
				return nil, fmt.Errorf("on server %d, open is %v and the leader is %d for %+v", id, open, status.Leader, r)
			}
			if open {
				replicas[id]++
			}
		}
		if open := n.Server().GroupCount() - 2; open != replicas[id] {
			return nil, fmt.Errorf("server %d has %d shards open instead of %d", id, open, replicas[id])
		}
	}
	return replicas, nil
}

// load counts words until the returned function is called. Every write must return the next count of its word.
func (c *shardCluster) load(set *oarlock.Shards, counts []int) (stop func()) {
	done := make(chan struct{})
	var writers sync.WaitGroup
	for i := range counts {
		writers.Go(func() {
			for word, last := fmt.Sprint("word ", i), false; !last; {
				select {
				case <-done:
					last = true
				case <-time.After(20 * time.Millisecond):
				}
				count, err := c.words.Propose(c.ctx, set.For(word), word)
				counts[i]++
				if err != nil || count != counts[i] {
					c.t.Errorf("write %d of %q returned %d, %v", counts[i], word, count, err)
					return
				}
			}
		})
	}
	stop = sync.OnceFunc(func() { close(done); writers.Wait() })
	c.t.Cleanup(stop)
	return stop
}

func TestShardsSpreadOverNewServersAndSurviveARestart(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	counts := make([]int, 16)
	stop := c.load(c.create("users", 10), counts)
	require.Equal(t, map[oarlock.ServerID]int{1: 10, 2: 10, 3: 10}, c.settle())
	c.join(4)
	c.join(5)
	require.Equal(t, map[oarlock.ServerID]int{1: 6, 2: 6, 3: 6, 4: 6, 5: 6}, c.settle())
	stop()

	all := c.Running()
	c.Stop(all...)
	for _, id := range all {
		c.start(id)
	}
	c.load(c.create("users", 10), counts)()

	require.NoError(t, c.Any().DeleteShards(c.ctx, "users"))
	require.Empty(t, c.settle())
	_, err := c.Any().Shards(c.ctx, "users")
	require.ErrorIs(t, err, oarlock.ErrNoShards)
	c.load(c.create("users", 3), make([]int, 4))()
}

func TestUpgradeAndVerifyCoverAllShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		step := map[oarlock.ServerID]int{1: 1, 2: 1, 3: 2}[o.ID] // Server 3 counts wrongly.
		model := oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
			counts[word] += step
			return 0, nil
		})
		o.Kinds["words"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return model.New(), nil }}
	})
	set, node := c.create("words", 3), c.Any()
	c.settle()
	testcluster.Retry(t, "all groups have finalized themselves, and accept a hold", func() error {
		_, err := node.Upgrade(c.ctx, oarlock.UpgradeHold)
		return err
	})
	isHeld := func(status oarlock.UpgradeStatus, err error) bool {
		require.NoError(t, err)
		return status.Held
	}
	require.True(t, isHeld(node.Upgrade(c.ctx, oarlock.UpgradeShow)))
	for _, shard := range set.All() {
		require.True(t, isHeld(shard.Upgrade(c.ctx, oarlock.UpgradeShow)))
	}
	require.False(t, isHeld(set.Shard(2).Upgrade(c.ctx, oarlock.UpgradeRelease)))
	require.False(t, isHeld(node.Upgrade(c.ctx, oarlock.UpgradeShow)))

	var result oarlock.CheckResult
	verify := func() oarlock.CheckResult {
		var err error
		result, err = node.Verify(c.ctx)
		require.NoError(t, err)
		return result
	}
	testcluster.Wait(t, "all replicas agree", func() bool { return verify().Agrees() })
	_, err := c.words.Propose(c.ctx, set.Shard(2), "oar")
	require.NoError(t, err)
	testcluster.Wait(t, "server 3 is quarantined", func() bool { return verify().Replicas[2].Quarantined })
	require.False(t, result.Agrees())
	require.Len(t, result.Replicas, 3)
	require.Contains(t, result.Replicas[2].Reason, "(words/2)")
	require.Contains(t, result.Differences[0].Text, "(words/2)")
}
