package client

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// RollbackOptions are the settings of Rollback. The zero value suits most callers.
type RollbackOptions struct {
	// DryRun only asks the leader whether it would accept the backup. The backup's state is not read, and nothing
	// changes.
	DryRun bool
	// OtherCluster allows a backup whose cluster id differs from the running cluster's, for example because disaster
	// recovery changed the id after the backup was taken.
	OtherCluster bool
	// OtherGroup allows the backup of another group, such as the one that a shard had before it was recovered.
	OtherGroup bool
	// AcceptLoss lets the rollback continue although the backup has data in a field that the program has dropped, or although
	// the state machine's Restore seems to keep current data. Without it, the error matches ErrRollback, and names the cause.
	AcceptLoss bool
	// Progress, if not nil, is called after each chunk with the number of bytes sent so far and the total. It runs on the
	// goroutine that called Rollback. If a server must replay the backup's log entries, Progress first reports the bytes of
	// the backup, and then those of the resulting state.
	Progress func(done, total int64)
}

// Rollback rolls a running group back to the state in a backup and returns the index of the log entry that replaced the
// state. Earlier writes that are not in the backup are lost, and all sessions are closed. The membership is unchanged,
// and log indexes, terms and cluster time keep increasing. All members must be reachable.
//
// For the state argument, pass a backup.Reader; for info, pass the result of the reader's Info method. For a backup
// with log entries, use RollbackToEntry, or obtain both arguments from server.Replay. To restore directly from a file,
// use config.Rollback.
//
// Rollback first runs a trial restore on one server. If the state machine fails to restore the backup, that server
// stops and must be restarted. If Rollback returns an error that does not match ErrUnknown, the group's state is
// unchanged. Rollback continues across leader changes and takes effect at most once. To abort it, cancel ctx; closing
// the Client does not abort it.
func (c *Client) Rollback(ctx context.Context, info backup.Info, state io.Reader, o RollbackOptions) (raft.Index, error) {
	return admin.Of(c).Rollback(ctx, info, state, admin.RollbackOptions(o))
}

// RollbackToEntry is like Rollback, but takes a whole backup, and rolls the group back to the state after its entry
// `until`. Zero selects the backup's last entry. A dry run reads the backup, but executes nothing.
//
// One server, preferably a follower, executes the backup's log entries on its own state machine, and then returns to
// the current state. It serves no requests meanwhile, and needs disk space for the backup and the resulting state. If
// its state machine fails, that server stops and must be restarted.
func (c *Client) RollbackToEntry(ctx context.Context, file io.ReaderAt, until raft.Index, o RollbackOptions) (raft.Index, error) {
	return admin.Of(c).RollbackToEntry(ctx, file, until, admin.RollbackOptions(o))
}
