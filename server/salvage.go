package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Salvage writes a backup of a group from a stopped server's log and snapshots. The backup extends to the end of the
// log. It includes entries that this server did not know to be committed, because the leader may already have
// acknowledged them to clients.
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
	meta, file, err := openSalvageSnapshot(loaded, snapshots, group)
	if err != nil {
		return info, err
	}
	if file != nil {
		defer func() { err = errors.Join(err, file.Close()) }()
	}
	last := max(loaded.Next-1, meta.Index)
	info = backup.Info{Cluster: identity.Cluster, Server: identity.Server, Taken: time.Now(), Snapshot: meta, Last: last}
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
		blocks, err := log.Blocks(group, next, last+1, backupPartBytes)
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
	loaded persistentlog.State, snapshots persistentlog.Snapshots, group raft.GroupID,
) (raft.SnapshotMeta, io.ReadCloser, error) {
	list, all := snapshots.List(group)
	for _, meta := range list {
		if meta.Index+1 < loaded.First || meta.Index > loaded.Snapshot.Index {
			continue
		}
		if err := apply.VerifySnapshot(context.Background(), snapshots, meta); err != nil {
			all = errors.Join(all, err)
			continue
		}
		file, err := snapshots.Open(meta, 0)
		return meta, file, err
	}
	if loaded.First == 1 && loaded.Next > 1 {
		return emptyStateMeta(group, loaded.Birth), nil, nil
	}
	if loaded.First == 1 {
		return raft.SnapshotMeta{}, nil, fmt.Errorf("%w: the store is empty", ErrBackup)
	}
	return raft.SnapshotMeta{}, nil, errors.Join(fmt.Errorf(
		"%w: the log begins at entry %d, but no readable snapshot covers the earlier entries", ErrBackup, loaded.First), all,
	)
}
