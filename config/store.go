package config

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/node/rollback"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Format creates the store of an initial member of a new cluster, in the member's data directory. Call it once for each
// member. If the directory already contains a store, Format changes nothing and the error matches
// persistentlog.ErrFormatted. An in-memory log does not need formatting.
//
// Never call Format for a cluster that has already run. If a server has lost its disk, use FormatJoining.
func (c *Config) Format(id raft.ServerID) error { return c.withSpec(id, node.Format) }

// FormatJoining creates the store of a server that joins an existing cluster: a new member, or a member that has lost
// its disk, even if it was an initial member. The server then waits until it is added or its store is replaced
// (client.Client.ChangeMembership). If FormatJoining is interrupted, call it again. Format cannot finish an interrupted
// FormatJoining, because it rejects the partly formatted directory.
func (c *Config) FormatJoining(id raft.ServerID) error { return c.withSpec(id, node.FormatJoining) }

// ErrNotRepaired reports that a damaged store was not replaced because no leader approved the repair. Nothing was
// changed. A later attempt may succeed once more servers are running.
var ErrNotRepaired = node.ErrNotRepaired

// Repair replaces the damaged store of a stopped server. It first asks the leader for permission, retrying until ctx is
// done. The leader's permission shows that the other servers still form a majority. Without a majority, you may need
// the damaged store to recover the cluster. If the leader agrees, Repair moves the store to the `damaged` subdirectory
// of the data directory and formats a new store. Once started, the server receives its data from the other servers.
//
// Repair never deletes anything. It fails if the store is not damaged, if the membership does not list the store, or if
// `damaged` still exists from an earlier repair. If no leader allows the repair, the error matches ErrNotRepaired.
//
// After a repair, clear the state machine's own storage, if it has any.
func (c *Config) Repair(ctx context.Context, id raft.ServerID) error {
	return c.withSpec(id, func(s *node.Spec) error { return node.Repair(ctx, s) })
}

// RestoreOptions configures Restore.
type RestoreOptions struct {
	// Until is the index of the last log entry to restore; 0 restores everything. Restoring an earlier state requires a
	// backup with history, that is, one that includes the log. For several groups, use UntilTime.
	Until raft.Index
	// UntilTime selects the state at this time. That state is at most a second older, and never newer.
	UntilTime time.Time
	// File, if set, is the path to which Restore writes the configuration before the restore completes. The path must
	// be in the data directory.
	File string
	// Partial accepts a backup that lacks groups or shards, and an archive in which a group ends early. Otherwise the error
	// matches backup.ErrMissing or archive.ErrEndsEarly.
	Partial bool
}

// Restore creates a member's data directory from a backup. The member becomes the first server of the new cluster that
// this configuration describes. All other servers must join that cluster (see FormatJoining), even if the configuration
// lists them as initial members. The new cluster id must differ from the one in the backup, because servers of the old
// cluster may still be running. From a backup set, Restore restores every group, with the member as its only voter.
//
// Restore returns the backup's Info, with Last set to the last entry restored. On error, the directory is unchanged. If
// a restore is interrupted, the server does not start until you repeat the restore.
func (c *Config) Restore(id raft.ServerID, from io.Reader, o RestoreOptions) (info backup.Info, err error) {
	options := node.RestoreOptions{Until: o.Until, UntilTime: o.UntilTime, Partial: o.Partial}
	if o.File != "" {
		options.BeforeFinish = func() error {
			if err := os.Remove(o.File); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return c.Write(o.File)
		}
	}
	err = c.withSpec(id, func(s *node.Spec) error {
		info, err = node.Restore(s, from, options)
		return err
	})
	return info, err
}

// RestoreFile is like Restore but reads the backup from a file, or from the directory of an archive. Errors include the
// path.
func (c *Config) RestoreFile(id raft.ServerID, path string, o RestoreOptions) (info backup.Info, err error) {
	source := offline.SourceAt(path, archive.Point{Index: o.Until, Time: o.UntilTime, Partial: o.Partial})
	o.Until, o.UntilTime = source.Until()
	err = source.Stream(context.Background(), func(from io.Reader) (err error) {
		info, err = c.Restore(id, from, o)
		return err
	})
	return info, err
}

// RollbackOptions configures Rollback. The zero value restores the newest state in the backup.
type RollbackOptions struct {
	// Until and UntilTime restore the state as of an earlier log index or time, as in RestoreOptions. This requires a
	// backup that includes the log.
	Until     raft.Index
	UntilTime time.Time
	// Machine, if set, is the state machine on which Rollback executes the backup's log entries. It must be a new,
	// empty instance that no server is using. Without it, one server of the cluster executes them.
	Machine statemachine.StateMachine
	// Scratch is the directory for a temporary file that stores the state of Machine. Default: the system's temporary
	// directory.
	Scratch string
	// DryRun verifies the file, executes its log entries if Machine is set, and checks that the cluster would accept
	// the backup. It does not change the cluster.
	DryRun bool
	// OtherCluster allows a backup that has a different cluster id. For example, a recovery gives the cluster a new id,
	// so backups taken before the recovery need this option.
	OtherCluster bool
	// AcceptLoss lets the rollback continue although the backup has data in a field that the program has dropped, or although
	// the state machine's Restore seems to keep current data.
	AcceptLoss bool
	// Confirm, if set, receives a description of the state to be restored. Rollback calls it after verifying the backup
	// and checking that the leader would accept it, even in a dry run. If Confirm returns an error, Rollback changes
	// nothing.
	Confirm func(backup.Info) error
	// Progress, if set, is called after each uploaded chunk with the number of bytes sent so far and the total size.
	Progress func(done, total int64)
	// Partial allows the backup and the cluster to have different groups, and rolls back only the groups that are in both.
	// Without Partial, such a mismatch gives an error that matches backup.ErrMissing.
	Partial bool
	// Shards, if set, limits the rollback to the shard set with that name. If the cluster lacks the set, the rollback
	// creates it. If an archive's newest state is chosen and lacks the set, the last deleted set of that name is used.
	Shards string
}

// Rollback replaces the state of a running cluster with the state in a backup file, using the client c. It returns the
// index of the log entry that replaced the state. It verifies the whole file first. For the effects and the errors, see
// client.Client.Rollback. path can also be the directory of an archive; the selected state is then copied to Scratch.
//
// With a backup set, Rollback covers every group, unless c has Options.Group set. It checks all groups first, and then
// rolls them back one after the other; it returns the first group's index. Machine is ignored, and Until is not allowed.
// If a later group fails, the error matches client.ErrUnknown and says which groups were rolled back.
func Rollback(ctx context.Context, c *client.Client, path string, o RollbackOptions) (raft.Index, error) {
	return rollback.Run(ctx, c, path, rollback.Options(o))
}
