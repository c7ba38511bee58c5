package server

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// MachineBackupOptions configures BackupMachine. The zero value suits most callers.
type MachineBackupOptions struct {
	// Index is the last index of the system from which the data comes. Every entry of the new cluster gets a higher one,
	// though not the next one: a restored cluster continues at a number that it takes from the wall clock. Index must be
	// below 2^52 - 1.
	Index uint64
	// Version is the version that the state is in (see statemachine.Versioned). The new cluster migrates from there.
	// Default: the highest version that the state machine implements.
	Version uint64
}

// BackupMachine writes the state of a state machine to a backup file, from which a new cluster can be restored. Fill
// the machine with the existing data first. No server may be using it. The backup records the application's name,
// version and schema.
//
// The snapshot is streamed to the file and read back. The file appears only when it is complete and durable. If path
// already has content, the error matches backup.ErrExists. Cancelling ctx fails the writer of Snapshot.WriteTo.
//
// BackupMachine calls Load on a statemachine.Durable. If a server has used that storage, the backup takes the version
// and the cluster time from it.
func BackupMachine(ctx context.Context, path string, machine statemachine.StateMachine, o MachineBackupOptions) (backup.Info, error) {
	switch {
	case machine == nil:
		return backup.Info{}, fmt.Errorf("server: cannot write %s: the state machine is nil", path)
	case o.Index >= jumpMax-1:
		return backup.Info{}, fmt.Errorf("server: cannot write %s: the index %d is too high: use one below 2^52 - 1", path, o.Index)
	}
	info, err := apply.BackupMachine(ctx, path, machine, o.Index, o.Version)
	if err != nil {
		return backup.Info{}, fmt.Errorf("server: cannot write %s: %w", path, err)
	}
	return info, nil
}
