package oarlock

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

// Backup writes a backup of the cluster to a writer. The backup contains all writes acknowledged before the call. The
// cluster continues to serve. To write a file that appears only when it is complete, use backup.CreateFile:
//
//	err := backup.CreateFile("daily.backup", func(to io.Writer) error {
//		_, err := node.Backup(ctx, to)
//		return err
//	})
func (n *Node) Backup(ctx context.Context, to io.Writer) (backup.Info, error) {
	return n.client.Backup(ctx, to, client.BackupOptions{})
}

// Restore starts the first server of a new cluster from a backup file; the other servers then call Join. Use a new
// Options.Cluster name, because servers of the old cluster may still be running. Call Restore only once; use Start for
// every later start. The error matches ErrStoreExists if Dir already contains a store. On error, Dir is unchanged. An
// interrupted Restore can be repeated.
func Restore(o Options, file string) (*Node, error) {
	if err := o.check(true); err != nil {
		return nil, err
	}
	c, err := o.fresh(nil, true)
	if err != nil {
		return nil, err
	}
	if _, err := c.RestoreFile(o.ID, file, config.RestoreOptions{File: o.clusterFile()}); err != nil {
		return nil, err
	}
	return start(o, c, nil)
}

// SetBackOptions configures Node.SetBack. The zero value works for a file written by Node.Backup.
type SetBackOptions = config.SetBackOptions

// SetBack replaces the state of the running cluster with the state in a backup file. All writes that are not in the
// backup are lost. The membership does not change, and all members must be reachable.
//
// Before the cluster's state is replaced, one server restores the backup as a test. If its state machine cannot restore
// the backup, that server stops and must be restarted. After an error the cluster's state is unchanged, unless the
// error matches client.ErrUnknown.
func (n *Node) SetBack(ctx context.Context, file string, o SetBackOptions) error {
	_, err := config.SetBack(ctx, n.client, file, o)
	return err
}
