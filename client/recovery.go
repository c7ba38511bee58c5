package client

import (
	"context"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// RecoverOptions are the settings of RecoverShard. The zero value takes the newest copy that a running server has.
type RecoverOptions struct {
	// Server, if not 0, receives the new group. Without Backup and Empty, its copy is used even if another is newer.
	Server raft.ServerID
	// Backup, if not nil, has the shard's data. OtherCluster allows a backup with another cluster id.
	Backup       *backup.Parts
	OtherCluster bool
	// Empty gives up the shard's data.
	Empty bool
	// Confirm, if not nil, is called before anything changes. Its error ends the recovery.
	Confirm func(Recovery) error
}

// Recovery describes the recovery of a shard.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.Recovery].
type Recovery = admin.Recovery

// RecoverShard gives a shard that has lost its majority for good a new group, and returns when the shard serves again.
// The group then grows to the set's number of replicas. Writes that the chosen data lacks are lost, and the shard's
// sessions are closed. The old group's replicas are stopped, and kept until DiscardGroup.
//
// The lost servers must be stopped: a majority that is merely cut off keeps serving the old group. After an error that
// matches ErrUnknown, the shard is unavailable until you repeat the call. It needs the right to administer.
func (c *Client) RecoverShard(ctx context.Context, group raft.GroupID, o RecoverOptions) (Recovery, error) {
	return admin.Of(c).RecoverShard(ctx, group, admin.RecoverOptions(o))
}

// DiscardGroup deletes the replicas of a group that RecoverShard has replaced. It is safe to repeat.
func (c *Client) DiscardGroup(ctx context.Context, group raft.GroupID) error {
	return admin.Of(c).DiscardGroup(ctx, group)
}
