package server

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Restore writes a backup into an empty log and snapshot store. The server that owns the log becomes the group's only
// member, with the given address; other servers can join later. If the until argument is not 0, entries after that index
// are omitted.
//
// The first start executes the backup's entries at their original indexes and closes all sessions. The group then
// continues at a term and an index that Restore takes from the wall clock, so that they exceed all that the old cluster
// has used. Cluster time continues from its value in the backup.
//
// If Restore fails, the log and the snapshot store are unusable and must be formatted again.
func Restore(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from *backup.Reader, until raft.Index,
) error {
	return restore.Group(log, snapshots, address, from, until)
}

// BackupParts yields the groups of a backup. A *backup.SetReader implements it.
type BackupParts interface {
	Next() (*backup.Reader, error)
	IsSet() bool
}

// RestoreSet is like Restore, for all groups of a backup set. It calls prepare before each group. prepare returns the
// group's until argument, and must not consume the reader.
func RestoreSet(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, address string, from BackupParts,
	prepare func(*backup.Reader) (until raft.Index, err error),
) error {
	return restore.Set(log, snapshots, address, from, prepare)
}

// Replay rebuilds a state from a backup with history. It restores the backup into the given state machine and executes
// the log entries up to and including the index `until`. The state machine must be new, empty and not in use by a
// server. Replay then writes the resulting state to the given writer and returns the state's metadata. To roll a group
// back to that state, pass the state and its metadata to client.Client.Rollback.
//
// Use the program that wrote the entries: Replay does not notice a changed initial value or a dropped field.
func Replay(from io.ReaderAt, until raft.Index, machine statemachine.StateMachine, to io.Writer) (info backup.Info, err error) {
	return apply.Replay(from, until, machine, to)
}

// Salvage writes a backup of a group from a stopped server's log and snapshots. The backup extends to the end of the
// log. It includes entries that this server did not know to be committed, because the leader may already have
// acknowledged them to clients.
//
// The store of a statemachine.DurableSyncer normally has no snapshot. Call TakeSnapshot before you stop such a server.
func Salvage(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, group raft.GroupID, to io.Writer,
) (info backup.Info, err error) {
	return restore.Salvage(log, snapshots, group, to)
}

// MachineBackupOptions configures BackupMachine. The zero value suits most callers.
type MachineBackupOptions struct {
	// Index is the last log index of the system from which the data is imported. All entries of the new cluster get higher
	// indexes. They do not start at Index+1, but at a number derived from the wall clock. Index must be below 2^52 - 1.
	Index uint64
	// Version is the version that the state is in (see statemachine.Versioned). The new cluster migrates from there.
	// Default: the highest version that the state machine implements.
	Version uint64
	// Level is the level of oarlock's rules at which the new cluster begins. Set it only to import into a group that is held
	// at a lower level. Default: the highest level that the state machine implements.
	Level uint64
}

// BackupMachine writes the state of a state machine to a backup file, from which a new cluster can be restored. Fill
// the machine with the existing data first. No server may be using it. The backup records the application's name,
// version and schema.
//
// The snapshot is streamed to the file and read back. The file appears only when it is complete and durable. If path already has
// content, the error matches backup.ErrExists. If ctx is cancelled, the writer passed to Snapshot.WriteTo returns an error.
//
// BackupMachine calls Load on a statemachine.Durable. If a server has used that storage, the backup takes the level,
// the version and the cluster time from it.
func BackupMachine(ctx context.Context, path string, machine statemachine.StateMachine, o MachineBackupOptions) (backup.Info, error) {
	return restore.BackupMachine(ctx, path, machine, apply.MachineBackupOptions(o))
}
