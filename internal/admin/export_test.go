package admin

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
)

var ErrHasShards = errHasShards

// BackupAsWholeCluster backs up the default group, and does not fall back to a backup set.
func (a *Admin) BackupAsWholeCluster(ctx context.Context, to io.Writer) (backup.Info, error) {
	return groupBackup{servers: a.Servers(), wholeCluster: true}.writeTo(ctx, to)
}
