package main

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// groups is a set of shards on the nodes of a worker. Like the peer, it is called at the leader of a random group.
type groups struct {
	nodes   ownNodes
	ids     []atomic.Uint64  // for each shard, the id of its group
	sets    []*client.Shards // as each node sees the set
	leaders []*client.Client // for each shard, its client on the node that leads it
}

func (j job) openGroups() (target, error) {
	g := &groups{ids: make([]atomic.Uint64, j.Groups), leaders: make([]*client.Client, j.Groups)}
	create := func(info oarlock.GroupInfo) (oarlock.StateMachine, error) {
		g.ids[info.Shard].Store(uint64(info.ID))
		return &tallyMachine{}, nil
	}
	for _, id := range j.IDs {
		o, err := oarlock.Load(j.Path, id)
		if err != nil {
			return target{}, err
		}
		o.Machine, o.Kinds = &tallyMachine{}, map[string]oarlock.Kind{"tally": {New: create}}
		n, err := oarlock.Start(o)
		if err != nil {
			return target{}, err
		}
		g.nodes = append(g.nodes, n)
	}
	ctx := context.Background()
	for _, n := range g.nodes {
		set, err := n.CreateShards(ctx, shardSet, oarlock.ShardOptions{Kind: "tally", Count: j.Groups})
		if err != nil {
			return target{}, err
		}
		g.sets = append(g.sets, set)
	}
	call := func(_ int, command []byte) error {
		return failed(g.leaders[rand.IntN(len(g.leaders))].Propose(ctx, command))
	}
	t := target{call: call, prepare: g.findLeaders, costs: g.nodes.costs, close: g.nodes.close}
	return t, g.nodes[0].Client().Balance(ctx, client.BalanceOptions{})
}

func (g *groups) findLeaders() error {
	for shard := range g.leaders {
		for !g.findLeader(shard) {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return nil
}

func (g *groups) findLeader(shard int) (found bool) {
	for i, n := range g.nodes {
		if s, ok := n.Server().GroupStatus(raft.GroupID(g.ids[shard].Load())); ok && s.Role == raft.RoleLeader {
			g.leaders[shard] = g.sets[i].Shard(shard)
			return true
		}
	}
	return false
}
