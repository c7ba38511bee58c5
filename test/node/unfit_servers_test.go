package oarlock_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// brokenCounter panics at its first command, after wait has returned.
type brokenCounter struct {
	counter
	wait func()
}

func (c *brokenCounter) Apply(oarlock.Entry) []byte {
	c.wait()
	panic("the dictionary is missing")
}

func kindOf(machine func() oarlock.StateMachine) oarlock.Kind {
	return oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return machine(), nil }}
}

func (c *shardCluster) firstShard() client.ShardInfo {
	sets, err := c.Any().Client().ListShards(c.ctx)
	require.NoError(c.t, err)
	return sets[0].Shards[0]
}

func TestJoinReturnsTheErrorOfItsStateMachine(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, nil)
	_, err := c.Any().Propose(c.ctx, []byte("add"))
	require.NoError(t, err)
	c.create("users", 1) // Join now waits for the catalog, which the new server learns of only after the command.
	o := c.options(4)
	o.Machine = &brokenCounter{wait: func() {}}
	_, err = oarlock.Join(c.ctx, o, c.RunningAddresses()...)
	require.ErrorContains(t, err, "the dictionary is missing")
	require.NoError(t, c.ctx.Err())
}

func TestMoveKeepsTheOldReplicaAndEndsWithTheErrorOfTheNewOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	replaying, fail := context.WithCancel(t.Context())
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		o.Kinds["words"] = kindOf(func() oarlock.StateMachine {
			if o.ID == 4 {
				return &brokenCounter{wait: func() { <-replaying.Done() }}
			}
			return &counter{}
		})
	})
	defer fail()
	shard, cluster := c.create("users", 1).For(""), c.operator(4)
	_, err := shard.Propose(c.ctx, []byte("add"))
	require.NoError(t, err)
	c.join(4)
	moved := make(chan error, 1)
	go func() { moved <- cluster.MoveShard(c.ctx, shard.ChosenGroup(), 1, 4) }()
	testcluster.Retry(t, "the new replica has the log", func() error {
		if g, _ := c.Nodes[4].Server().GroupStatus(shard.ChosenGroup()); g.ApplyHung == 0 {
			return errors.New("its state machine does not hang")
		}
		return nil
	})
	fail()
	require.ErrorContains(t, <-moved, "the dictionary is missing")
	require.Equal(t, []raft.ServerID{1, 2, 3}, c.firstShard().Servers)
}

func TestDrainAvoidsAFailingServerWhichGetsShardsOnceItWorks(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	var fixed atomic.Bool
	c := newShardCluster(t, 4, func(o *oarlock.Options) {
		kind := o.Kinds["words"]
		o.Kinds["words"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
			if o.ID == 5 && !fixed.Load() {
				return nil, errors.New("out of descriptors")
			}
			return kind.New(g)
		}}
	})
	c.create("users", 3)
	c.join(5)
	cluster := c.operator(5)
	require.NoError(t, cluster.Drain(c.ctx, 4, client.DrainOptions{}))
	c.create("later", 1)
	require.NoError(t, cluster.Balance(c.ctx, client.BalanceOptions{Progress: func(p client.MoveProgress) {
		if strings.Contains(p.String(), "out of descriptors") {
			fixed.Store(true)
		}
	}}))
	require.Greater(t, c.Nodes[5].Server().GroupCount(), 2)
}

func TestDrainNamesTheVersionThatTheOnlyOtherServerLacks(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		highest := 2 - uint64(o.ID)/4
		o.Kinds["words"] = kindOf(func() oarlock.StateMachine { return &rangedCounter{lowest: 1, highest: highest} })
	})
	c.create("users", 1)
	c.join(4)
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	err := c.operator(4).Drain(ctx, 1, client.DrainOptions{Progress: func(p client.MoveProgress) {
		if strings.Contains(p.String(), "version 2") {
			cancel()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	require.Contains(t, c.firstShard().Problem, "server 4 cannot take a replica")
}

func TestServerGetsNoMoreShardsAfterAMovedReplicaHasStopped(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		o.Kinds["words"] = kindOf(func() oarlock.StateMachine {
			if o.ID == 4 {
				return &brokenCounter{wait: func() {}}
			}
			return &counter{}
		})
	})
	shard, cluster := c.create("users", 1).Shard(0), c.operator(4)
	c.join(4)
	require.NoError(t, cluster.MoveShard(c.ctx, shard.ChosenGroup(), 1, 4))
	_, err := shard.Propose(c.ctx, []byte("add"))
	require.NoError(t, err)
	testcluster.Wait(t, "the catalog has the failure", func() bool {
		_, found := c.catalog().Hinted(catalog.Hint{Server: 4, Kind: "words"})
		return found
	})
	c.create("later", 1)
	require.Equal(t, []raft.ServerID{1, 2, 3}, c.firstShard().Servers)
}
