package oarlock_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
)

// shardCluster is a cluster of real nodes whose shards count words.
type shardCluster struct {
	t         *testing.T
	ctx       context.Context
	dir       string
	words     *oarlock.Model[map[string]int, string, int]
	addresses map[oarlock.ServerID]string
	nodes     map[oarlock.ServerID]*oarlock.Node
	tune      func(*oarlock.Options) // may be nil
}

func newShardCluster(t *testing.T, servers int, tune func(*oarlock.Options)) *shardCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	c := &shardCluster{
		t: t, ctx: ctx, dir: t.TempDir(), words: wordsModel(), tune: tune,
		addresses: map[oarlock.ServerID]string{}, nodes: map[oarlock.ServerID]*oarlock.Node{},
	}
	var members []oarlock.Member
	for id := oarlock.ServerID(1); int(id) <= servers; id++ {
		members = append(members, oarlock.Member{ID: id, Address: c.options(id).Address})
	}
	for _, m := range members {
		c.add(m.ID)(oarlock.Create(c.options(m.ID), members...))
	}
	return c
}

func (c *shardCluster) options(id oarlock.ServerID) oarlock.Options {
	if c.addresses[id] == "" {
		c.addresses[id] = freeAddress(c.t)
	}
	o := testOptions(c.t, c.dir, id, c.addresses[id], &counter{})
	o.Kinds = map[string]oarlock.Kind{"words": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return c.words.New(), nil }}}
	if c.tune != nil {
		c.tune(&o)
	}
	return o
}

// add returns a function that takes the results of starting a node.
func (c *shardCluster) add(id oarlock.ServerID) func(*oarlock.Node, error) {
	return func(n *oarlock.Node, err error) {
		require.NoError(c.t, err)
		closeAtCleanup(c.t, n)
		c.nodes[id] = n
	}
}

func (c *shardCluster) any() *oarlock.Node {
	return c.nodes[slices.Min(slices.Collect(maps.Keys(c.nodes)))]
}

func (c *shardCluster) start(id oarlock.ServerID) { c.add(id)(oarlock.Start(c.options(id))) }

func (c *shardCluster) join(id oarlock.ServerID) {
	c.add(id)(oarlock.Join(c.ctx, c.options(id), c.addresses[c.any().Server().Status().Identity.Server]))
}

func (c *shardCluster) stop(id oarlock.ServerID) {
	require.NoError(c.t, c.nodes[id].Close())
	delete(c.nodes, id)
}

func (c *shardCluster) create(name string, count int) *oarlock.Shards {
	set, err := c.any().CreateShards(c.ctx, name, oarlock.ShardOptions{Kind: "words", Count: count})
	require.NoError(c.t, err)
	return set
}

// settle waits until nothing is left to move, and every running server has exactly the replicas and leads exactly the
// groups that the catalog wants. It returns the number of replicas of each server.
func (c *shardCluster) settle() (replicas map[oarlock.ServerID]int) {
	c.t.Helper()
	for {
		state, err := catalog.Load(c.ctx, c.any().Client().Group(catalog.Group))
		require.NoError(c.t, err)
		replicas, why := c.compare(state)
		if why == "" {
			return replicas
		}
		select {
		case <-c.ctx.Done():
			require.FailNow(c.t, "the shards have not settled", why)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (c *shardCluster) compare(state *catalog.State) (replicas map[oarlock.ServerID]int, why string) {
	if changes := placement.Plan(state, placement.MovesMax); len(changes) > 0 {
		return nil, fmt.Sprintf("planned: %+v", changes[0])
	}
	replicas = map[oarlock.ServerID]int{}
	for id, n := range c.nodes {
		if s := state.Server(id); s == nil || !s.Registered || s.Down {
			return nil, fmt.Sprintf("server %d is %+v", id, s)
		}
		for _, r := range state.Groups {
			status, open := n.Server().GroupStatus(r.ID)
			if r.Phase != catalog.Active || state.IsMoving(r) || r.HasLeavers() || open != slices.Contains(r.Wanted, id) ||
				open && c.nodes[r.Leader] != nil && status.Leader != r.Leader {
				return nil, fmt.Sprintf("on server %d, open is %v and the leader is %d for %+v", id, open, status.Leader, r)
			}
			if open {
				replicas[id]++
			}
		}
		if open := n.Server().GroupCount() - 2; open != replicas[id] {
			return nil, fmt.Sprintf("server %d has %d shards open instead of %d", id, open, replicas[id])
		}
	}
	return replicas, ""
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
				if counts[i]++; err != nil || count != counts[i] {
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
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	counts := make([]int, 16)
	stop := c.load(c.create("users", 10), counts)
	require.Equal(t, map[oarlock.ServerID]int{1: 10, 2: 10, 3: 10}, c.settle())
	c.join(4)
	c.join(5)
	require.Equal(t, map[oarlock.ServerID]int{1: 6, 2: 6, 3: 6, 4: 6, 5: 6}, c.settle())
	stop()

	for id := range c.addresses {
		c.stop(id)
	}
	for id := range c.addresses {
		c.start(id)
	}
	c.load(c.create("users", 10), counts)()

	require.NoError(t, c.any().DeleteShards(c.ctx, "users"))
	require.Empty(t, c.settle())
	_, err := c.any().Shards(c.ctx, "users")
	require.ErrorIs(t, err, oarlock.ErrNoShards)
	c.load(c.create("users", 3), make([]int, 4))()
}
