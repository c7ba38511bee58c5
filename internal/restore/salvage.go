package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// logReadBytes is how much of the log Salvage reads at a time.
const logReadBytes = 1 << 20

// Salvage writes a backup of all of a group's data in a store, including entries not known to be committed.
func Salvage(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, group raft.GroupID, to io.Writer,
) (info backup.Info, err error) {
	identity, err := log.Identity()
	if err != nil {
		return info, err
	}
	loaded, err := log.Load(group)
	if err != nil {
		return info, err
	}
	meta, file, err := openSalvageSnapshot(log, loaded, snapshots, group)
	if err != nil {
		return info, err
	}
	if file != nil {
		defer func() { err = errors.Join(err, file.Close()) }()
	}
	last := max(loaded.Next-1, meta.Index)
	info = backup.Info{Cluster: identity.Cluster, Server: identity.Server, Taken: time.Now(), Snapshot: meta, Last: last}
	if loaded.Birth.Complete {
		info.History = wire.HistoryText(wire.HistoryOf(loaded.Birth))
	}
	if err := DescribeBackup(&info, nil, snapshots); err != nil {
		return info, err
	}
	w, err := backup.NewWriter(to, info)
	if err != nil {
		return info, err
	}
	if file != nil {
		if _, err := io.Copy(w, file); err != nil {
			return info, err
		}
	}
	for next := meta.Index + 1; next <= last; {
		blocks, err := log.Blocks(group, next, last+1, logReadBytes)
		if err != nil {
			return info, err
		}
		for _, b := range blocks {
			if err := w.WriteBlock(b); err != nil {
				return info, err
			}
			next = b.Next()
		}
	}
	return w.Close()
}

// openSalvageSnapshot opens the newest intact snapshot from which the log continues. If there is none but the log is
// complete, the returned file is nil.
func openSalvageSnapshot(
	log persistentlog.PersistentLog, loaded persistentlog.State, snapshots persistentlog.Snapshots, group raft.GroupID,
) (raft.SnapshotMeta, io.ReadCloser, error) {
	list, all := apply.SalvageSnapshots(log, snapshots, group, loaded)
	for _, meta := range list {
		if err := apply.VerifySnapshot(context.Background(), snapshots, meta); err != nil {
			all = errors.Join(all, err)
			continue
		}
		file, err := snapshots.Open(meta, 0)
		meta.Group = group // the file may be stored under apply.RecoveryGroup
		return meta, file, err
	}
	if loaded.First == 1 && loaded.Next > 1 {
		return EmptyState(group, loaded.Birth), nil, nil
	}
	if loaded.First == 1 {
		return raft.SnapshotMeta{}, nil, fmt.Errorf("%w: the store is empty", wire.ErrBackup)
	}
	if loaded.Snapshot.IsSyncPoint() {
		return raft.SnapshotMeta{}, nil, errors.Join(fmt.Errorf("%w: the store has no snapshot: %s", wire.ErrBackup, apply.SnapshotAdvice), all)
	}
	return raft.SnapshotMeta{}, nil, errors.Join(fmt.Errorf(
		"%w: the log begins at entry %d, but no readable snapshot covers the earlier entries", wire.ErrBackup, loaded.First), all,
	)
}

// EmptyState describes the state before the first entry.
func EmptyState(group raft.GroupID, bootstrap raft.Birth) raft.SnapshotMeta {
	return raft.SnapshotMeta{Group: group, Membership: bootstrap.Membership, Limits: bootstrap.Limits}
}

// DescribeBackup completes the description of a stopped server's backup with the application that the first of the stores
// records, and with the names that any of them or revoked has. A damaged record must not prevent a recovery.
func DescribeBackup(info *backup.Info, revoked revocation.List, stores ...persistentlog.Snapshots) (err error) {
	if info.Snapshot.Group == raft.DefaultGroup {
		if info.Revocations, err = mergeRevocations(revoked, stores); err != nil {
			return err
		}
	}
	for _, store := range stores {
		switch record, err := appname.Read(store, info.Snapshot.Group); {
		case record != nil:
			info.Application, info.Version, info.Unnamed = record.Name, record.Version, record.Name == ""
			return nil
		case err != nil && !errors.Is(err, persistentlog.ErrDamaged):
			return err
		}
	}
	return nil
}

func mergeRevocations(revoked revocation.List, stores []persistentlog.Snapshots) ([]byte, error) {
	var hasDamaged, hasIntact bool
	for _, store := range stores {
		records, ok := store.(persistentlog.Records)
		if !ok {
			continue
		}
		list, err := revocation.Read(records)
		if err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
			return nil, err
		}
		hasDamaged, hasIntact = hasDamaged || err != nil, hasIntact || err == nil && len(list) > 0
		revoked = revoked.Merge(list)
	}
	if hasDamaged && !hasIntact {
		revoked = revoked.Incomplete()
	}
	return revoked.Encode(), nil
}

// BackupMachine writes the state of a state machine to a backup file.
func BackupMachine(ctx context.Context, path string, machine statemachine.StateMachine, o apply.MachineBackupOptions) (backup.Info, error) {
	switch {
	case machine == nil:
		return backup.Info{}, fmt.Errorf("server: cannot write %s: the state machine is nil", path)
	case o.Index >= jumpMax-1:
		return backup.Info{}, fmt.Errorf("server: cannot write %s: the index %d is too high: use one below 2^52 - 1", path, o.Index)
	}
	info, err := apply.BackupMachine(ctx, path, machine, o)
	if err != nil {
		return backup.Info{}, fmt.Errorf("server: cannot write %s: %w", path, err)
	}
	return info, nil
}
