package client

import (
	"context"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// RecoverOptions are the settings of RecoverShard. The zero value recovers the shard from its newest replica on a running server.
type RecoverOptions struct {
	// Server, if not 0, is the server that will host the new group. Unless Backup or Empty is set, the recovery uses that
	// server's replica, even if another replica is newer.
	Server raft.ServerID
	// Backup, if not nil, is the backup to restore the shard from. OtherCluster allows a backup with another cluster id.
	Backup       *backup.Parts
	OtherCluster bool
	// Empty recreates the shard without any data.
	Empty bool
	// Confirm, if not nil, is called before anything changes. If it returns an error, the recovery is aborted.
	Confirm func(Recovery) error
	// Until and UntilTime select an earlier state of a Backup with history, by its log index or its time.
	Until     raft.Index
	UntilTime time.Time
}

// Recovery describes the recovery of a shard.
// For its fields, see [github.com/oarlock/oarlock/internal/admin.Recovery].
type Recovery = admin.Recovery

// RecoverShard creates a new group for a shard that has permanently lost its majority, and waits until the shard serves
// again. The group then grows to the set's number of replicas. Writes missing from the chosen replica or backup are lost,
// and the shard's sessions are closed. The old group's replicas are stopped, and kept until DiscardGroup.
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
