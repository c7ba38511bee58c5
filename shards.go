package oarlock

import (
	"context"
	"maps"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine"
)

// A Kind creates the state machines of shards. See Options.Kinds and [statemachine.Kind].
//
//	New  func(GroupInfo) (StateMachine, error) // returns a new machine for this server's replica
//	Drop func(GroupInfo) error                 // optional: deletes storage outside GroupInfo.Dir
type Kind = statemachine.Kind

// GroupInfo tells a Kind which shard a state machine is for: ID, Set, Kind, Shard and Count. Dir is a place for its
// own storage. See [statemachine.GroupInfo].
type GroupInfo = statemachine.GroupInfo

// ShardOptions describe a new shard set: Kind, Count (default 256) and Replicas (3 or 5, default 3).
type ShardOptions = client.ShardOptions

// Shards routes keys to the shards of one set: users.For(key).Propose(ctx, command). See [client.Shards] and
// docs/build/shards.md.
type Shards = client.Shards

// CreateShards creates a shard set, and waits until all its shards are available. It is safe to call at every start, on
// every node. The error matches ErrShardsExist if the set exists with other options.
func (n *Node) CreateShards(ctx context.Context, name string, o ShardOptions) (*Shards, error) {
	return n.node.Client().CreateShards(ctx, name, o)
}

// Shards returns an existing set. The error matches ErrNoShards if there is none with that name.
func (n *Node) Shards(ctx context.Context, name string) (*Shards, error) {
	return n.node.Client().Shards(ctx, name)
}

// DeleteShards deletes a set with all its data, on all servers. It cannot be undone.
func (n *Node) DeleteShards(ctx context.Context, name string) error {
	return n.node.Client().DeleteShards(ctx, name)
}

// Drain moves all shards away from a server, which may be dead, and waits until that server can be removed. If ctx is done first,
// the shards keep moving, and the error names those that are stuck. Use Client to follow the progress or to cancel the drain.
func (n *Node) Drain(ctx context.Context, id ServerID) error {
	return n.node.Client().Drain(ctx, id, client.DrainOptions{})
}

// notingModels returns kinds that also record each Model that runs as a shard, so that Model.Read can refuse to miss it.
func (n *Node) notingModels(kinds map[string]Kind) map[string]Kind {
	noting := maps.Clone(kinds)
	for name, kind := range kinds {
		if create := kind.New; create != nil {
			kind.New = func(info GroupInfo) (StateMachine, error) {
				machine, err := create(info)
				if m, ok := machine.(interface{ itsModel() any }); ok {
					n.shardModels.Store(m.itsModel(), true)
				}
				return machine, err
			}
			noting[name] = kind
		}
	}
	return noting
}

func (n *Node) runsAsShard(model any) bool {
	_, found := n.shardModels.Load(model)
	return found
}
