package client

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// BackupOptions are the settings of Backup. The zero value suits most callers.
type BackupOptions struct {
	// Server is the server that makes the backup. If it is 0, the client selects the most up-to-date follower, or the leader if
	// there is no follower. The client also selects a server in this way for each shard that Server does not host.
	Server raft.ServerID
	// History requests a backup from which earlier states can be restored as well as the current one. The backup
	// then contains the server's oldest usable snapshot and all log entries after it, instead of a new snapshot.
	History bool
	// BytesPerSecondMax limits how fast the backup is read, for example to spare a network link. 0 means no limit. Any
	// other value must be at least 64 KiB per second, because the server aborts the backup if the client reads nothing
	// for a minute.
	BytesPerSecondMax int64
	// Progress, if not nil, is called after each chunk with the number of bytes written so far and the estimated total.
	// For a single group, it runs on the goroutine that called Backup.
	Progress func(done, total int64)
	// FullSpeed makes the backup as fast as possible, at the expense of other requests. By default, a backup works for at
	// most a sixteenth of the time while its server executes commands, and at full speed while the server is idle.
	FullSpeed bool
	// Force lets BackupFile replace any regular file, as backup.ReplaceFile does.
	Force bool
	// Notice, if not nil, receives messages for a person: what the backup is waiting for, and problems that do not make
	// it fail. For a single group, it runs on the goroutine that called Backup.
	Notice func(message string)
	// AllGroups has no effect: a backup covers all groups unless Options.Group is set.
	AllGroups bool
	// Partial lets a backup set leave out groups that cannot be backed up, except the first. Info.Missing lists them.
	// Without it, such a group fails the backup with backup.ErrMissing.
	//
	// Partial also accepts a server whose state differs from its peers' or is in doubt, if no other can make the backup.
	// Info.Doubt then has the reason, and the servers do not record that group's backup as good.
	Partial bool
}

// Backup streams a backup of all groups and shards to the given writer, or of Options.Group if that is set. The cluster keeps
// serving requests. The backup contains every write that was acknowledged before the call. Several groups give a backup
// set, whose groups are captured at different times. Progress and Notice then run on other goroutines, one call at a time.
//
// Backup waits up to 10 s for a leader and uses a few MiB of memory. Commands take priority, so a backup can take 16 times
// as long on a busy cluster (see BackupOptions.FullSpeed).
// If a server's snapshot makes no progress for a few minutes, Backup asks the next server.
//
// If the connection is lost, Backup spends up to 45 s trying to reconnect, and then resumes where it stopped. If Backup
// returns an error, the output is incomplete and you must start a new backup. To abort a backup, cancel ctx; closing
// the Client does not abort it.
//
// Use BackupFile to write the backup to a file safely, and config.Config.Restore to initialize the first server
// of a new cluster from it.
func (c *Client) Backup(ctx context.Context, to io.Writer, o BackupOptions) (backup.Info, error) {
	return admin.Of(c).Backup(ctx, to, admin.BackupOptions(o))
}

// BackupFile is like Backup, but writes a file with backup.CreateFile. The file appears only when it is complete and
// durable. It replaces only an older backup of the same cluster and group, unless o.Force is set; otherwise the error
// matches backup.ErrExists.
//
// BackupFile then calls RecordBackup. If that fails, the backup is still good, so the failure goes to o.Notice.
func (c *Client) BackupFile(ctx context.Context, path string, o BackupOptions) (info backup.Info, err error) {
	return admin.Of(c).BackupFile(ctx, path, admin.BackupOptions(o))
}

// RecordBackup reports to the cluster that a backup has been verified and stored durably. Every server then shows
// info.Taken as the time of the group's last good backup (GroupStatus.LastBackup), also after a restart. Servers ignore
// the report if they know of a newer backup. BackupFile calls RecordBackup; call it yourself if you store the output of
// Backup in another way. For a backup set, it reports each group. It refuses a group with Info.Doubt.
//
// The call succeeds if at least one server has stored the report. Servers that were unreachable get it from the others.
// The call is safe to retry.
func (c *Client) RecordBackup(ctx context.Context, info backup.Info) error {
	return admin.Of(c).RecordBackup(ctx, info)
}

// TakeSnapshot makes the server at address take a snapshot and returns the last log index that the snapshot covers. It
// blocks until the snapshot is durable, which can take a long time if the state is large. If the server's latest
// snapshot is already up to date, no new snapshot is taken. No leader is needed. If the error matches ErrSnapshot, the
// snapshot failed but the server keeps running.
func (c *Client) TakeSnapshot(ctx context.Context, address string) (raft.Index, error) {
	return admin.Of(c).TakeSnapshot(ctx, address)
}
