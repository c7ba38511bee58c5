package oarlock_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

const removedReason = "was removed from the cluster, so it does not join by itself"

// removals is a cluster in which all lists name all servers. The oracle is simple: the members are the running servers.
type removals struct {
	*listedCluster
	random          *rand.Rand
	unused, removed []oarlock.ServerID
}

func (c *removals) pick() oarlock.ServerID { return c.Running()[c.random.IntN(len(c.Running()))] }

// join starts a server that the cluster has never had.
func (c *removals) join() {
	if len(c.unused) > 0 {
		c.run(c.unused[0])
		c.unused = c.unused[1:]
	}
}

// remove removes and wipes a member. Another one may miss that.
func (c *removals) remove() {
	order := c.Running()
	c.random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	if len(order) > 3 && c.random.IntN(2) == 0 {
		c.Stop(order[2])
		defer c.run(order[2])
	}
	testcluster.Retry(c.t, "the removal", func() error { return c.Nodes[order[1]].Remove(c.ctx, order[0]) })
	c.Stop(order[0])
	c.loseDisks(order[0])
	c.removed = append(c.removed, order[0])
}

// addAgain follows the advice of a removed server. The first one stays out for the whole test.
func (c *removals) addAgain() {
	if len(c.removed) > 1 {
		id, adder := c.removed[1], c.pick()
		c.removed = slices.Delete(c.removed, 1, 2)
		c.run(id)
		c.requireWaiting(id, "oarlock member add")
		require.NoError(c.t, c.Nodes[adder].Add(c.ctx, oarlock.Member{ID: id, Address: c.Address(id)}))
	}
}

// restartAll leaves the memberships of the past only in the log before the snapshots.
func (c *removals) restartAll() {
	all := c.Running()
	for _, id := range all {
		require.NoError(c.t, c.Nodes[id].Server().TakeSnapshot(c.ctx, raft.DefaultGroup))
	}
	c.Stop(all...)
	c.run(all...)
}

// replaceAllDisks leaves no store that has seen a removed server.
func (c *removals) replaceAllDisks() {
	for _, id := range c.Running() {
		c.Stop(id)
		c.loseDisks(id)
		c.run(id)
		c.requireOneHistory()
	}
}

func (c *removals) verify() {
	c.requireOneHistory()
	for _, id := range c.removed {
		c.run(id)
		c.requireWaiting(id, removedReason)
		c.Stop(id)
	}
	testcluster.Wait(c.t, "the members are the running servers", func() bool {
		return slices.Equal(c.Running(), slices.Sorted(maps.Keys(c.Any().Status().Members)))
	})
}

func TestRemovedServerStaysOutAfterAnySequenceOfChanges(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	c := &removals{listedCluster: newListedCluster(t, 4), random: random, unused: []oarlock.ServerID{5, 6}}
	c.change = func(o *oarlock.Options) { o.ReplaceDisk = true }
	c.run(1, 2, 3, 4)
	c.requireOneHistory()
	c.members = c.Members(6)
	c.restartAll()
	c.requireOneHistory()
	c.remove()
	steps := []func(){c.join, c.remove, c.addAgain, c.restartAll, c.replaceAllDisks, c.remove}
	for _, step := range random.Perm(2 * len(steps)) {
		c.verify()
		for len(c.Running()) < 3 {
			[]func(){c.join, c.addAgain}[random.IntN(2)]()
			c.requireOneHistory()
		}
		t.Logf("step %d with the members %v", step%len(steps), c.Running())
		steps[step%len(steps)]()
	}
	c.verify()
}

func TestUnfinishedJoinDoesNotUndoARemoval(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	c.run(1, 2, 3)
	c.requireOneHistory()
	c.Stop(3)
	testcluster.Retry(t, "the removal", func() error { return c.Nodes[1].Remove(c.ctx, 3) })

	// This is the store of a server that has stopped before it could replace its lost disk.
	c.loseDisks(3)
	conf, err := config.Load(datadir.Dir(c.Dir(1)).ClusterFile())
	require.NoError(t, err)
	require.NoError(t, conf.Set("member.3.data", c.Dir(3)))
	require.NoError(t, conf.FormatJoining(3))
	require.NoError(t, datadir.Dir(c.Dir(3)).BeginJoin())
	c.run(3)
	testcluster.Wait(t, "the refusal", func() bool {
		return strings.Contains(strings.Join(c.Nodes[3].Status().Problems, "\n"), removedReason)
	})
	require.Len(t, c.Nodes[1].Status().Members, 2)

	require.NoError(t, c.Nodes[1].Add(c.ctx, oarlock.Member{ID: 3, Address: c.Address(3)}))
	c.requireOneHistory()
}

func TestJoinRefusesARemovedServerWithAnEmptyDirectory(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.Add(1)(oarlock.Create(c.options(1)))
	require.NoError(t, c.Add(2)(oarlock.Join(c.ctx, c.options(2), c.Address(1))).Leave(c.ctx))
	c.Stop(1, 2)
	c.loseDisks(2)
	c.Add(1)(oarlock.Start(c.options(1)))
	for range 2 { // The first attempt leaves a store.
		_, err := oarlock.Join(c.ctx, c.options(2), c.Address(1))
		require.ErrorIs(t, err, oarlock.ErrRemoved)
	}
	require.Len(t, c.Nodes[1].Status().Members, 1)

	joiner := c.Add(2)(oarlock.Start(c.options(2)))
	member := oarlock.Member{ID: 2, Address: c.Address(2), Store: joiner.Server().Status().Identity.Store}
	require.NoError(t, c.Nodes[1].Add(c.ctx, member))
	c.requireOneHistory()
}
