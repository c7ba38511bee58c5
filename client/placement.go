package client

import (
	"context"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// ShardSetInfo describes a shard set, as the catalog records it.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.ShardSetInfo].
type ShardSetInfo = admin.ShardSetInfo

// ShardInfo describes one shard, as the catalog records it.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.ShardInfo].
type ShardInfo = admin.ShardInfo

// ListShards returns all shard sets, sorted by name. The list is empty if the cluster has never had one.
func (c *Client) ListShards(ctx context.Context) ([]ShardSetInfo, error) {
	return admin.Of(c).ListShards(ctx)
}

// MoveProgress reports the progress of Drain or Balance. For its fields, see
// [github.com/oarlock/oarlock/internal/admin.MoveProgress].
type MoveProgress = admin.MoveProgress

// DrainOptions are the settings of Drain. The zero value is valid.
type DrainOptions struct {
	// Progress is called each time Drain polls the catalog. It may be nil.
	Progress func(MoveProgress)
}

// Drain moves all shards away from a server, and returns when the server can be removed. The server may be dead. If it is
// a voter of the default group, a learner takes its place; if there is no learner, the server is demoted provided that
// three voters remain. Groups that the application has opened are not changed. The call needs the right to administer.
//
// If too few servers would remain, the error matches ErrPlacement, and nothing was changed. If ctx ends first, the
// shards keep moving: repeat the call to finish the drain, or call CancelDrain.
func (c *Client) Drain(ctx context.Context, id raft.ServerID, o DrainOptions) error {
	return admin.Of(c).Drain(ctx, id, admin.DrainOptions(o))
}

// CancelDrain lets a server take shards again. If the drain has made it a learner, it stays one.
func (c *Client) CancelDrain(ctx context.Context, id raft.ServerID) error {
	return admin.Of(c).CancelDrain(ctx, id)
}

// BalanceOptions are the settings of Balance. The zero value is valid.
type BalanceOptions struct {
	// Progress is called each time Balance polls the catalog. It may be nil.
	Progress func(MoveProgress)
}

// ShardMove is one shard's part of the result of PlanBalance.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.ShardMove].
type ShardMove = admin.ShardMove

// Balance waits until the shards' replicas and leaders are balanced across the servers. The cluster balances its shards
// by itself, so the call changes nothing. Servers that are down keep their replicas, and a server that is far from the
// majority gets no leadership. If balancing is paused and would move something, the error matches ErrPlacement.
func (c *Client) Balance(ctx context.Context, o BalanceOptions) error {
	return admin.Of(c).Balance(ctx, admin.BalanceOptions(o))
}

// PlanBalance returns the moves that are under way, and all that would follow them if balancing were not paused. It changes
// nothing. The cluster makes a few moves at a time, so it may reach the same distribution by moving different shards.
func (c *Client) PlanBalance(ctx context.Context) (moves []ShardMove, paused bool, err error) {
	return admin.Of(c).PlanBalance(ctx)
}

// PauseBalancing stops or resumes the shard moves whose only purpose is to balance the servers. Moves that have begun,
// drains and replacements continue. It needs the right to administer.
func (c *Client) PauseBalancing(ctx context.Context, paused bool) error {
	return admin.Of(c).PauseBalancing(ctx, paused)
}

// MoveShard moves the replica of a shard's group from one server to another, and waits until that is done. If from is 0,
// the server `to` must have a replica, and becomes the preferred and the actual leader. The call is safe to repeat, and
// needs the right to administer.
//
// Unless balancing is paused, other shards may move the opposite way. If balancing would move this shard back, the error
// matches ErrPlacement, and nothing was changed. If the error matches ErrUnknown, the move may continue.
func (c *Client) MoveShard(ctx context.Context, group raft.GroupID, from, to raft.ServerID) error {
	return admin.Of(c).MoveShard(ctx, group, from, to)
}
