package admin

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

var ErrHasShards = errHasShards

// BackupAsWholeCluster backs up the default group, and does not fall back to a backup set.
func (a *Admin) BackupAsWholeCluster(ctx context.Context, to io.Writer) (backup.Info, error) {
	return groupBackup{servers: a.Servers(), wholeCluster: true}.writeTo(ctx, to)
}

// CheckShards runs the check of the shards that precedes a removal.
func (a *Admin) CheckShards(ctx context.Context) error {
	_, err := a.shardsRefusal(ctx, raft.MembershipChange{}, AllGroupsOptions{})
	return err
}
