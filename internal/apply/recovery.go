package apply

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// If a store has a sync point instead of a snapshot file, the application must take a snapshot before the store can be
// recovered. If the majority was lost during the upload of a rollback, that upload never ends, and no regular snapshot is
// possible. The server then saves its state without the upload. Only an offline backup reads such a file.

// RecoveryGroup returns the id under which the snapshot store keeps a state that was saved without its open upload,
// or by Rescue.
func RecoveryGroup(group raft.GroupID) raft.GroupID { return ^group ^ 1<<60 }

// CaptureWithoutUpload is like Capture, but ignores an open upload. A replica that restored the image would refuse the
// upload's last step.
func (a *Applier) CaptureWithoutUpload() (*Image, error) {
	open := a.upload.Upload
	a.upload.Upload = wire.Upload{}
	defer func() { a.upload.Upload = open }()
	return a.Capture()
}

// SalvageSnapshots returns the snapshot files that the stored log's entries can be applied to, best first. The error
// describes files that are unusable.
func SalvageSnapshots(
	log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, group raft.GroupID, loaded persistentlog.State,
) (usable []raft.SnapshotMeta, err error) {
	list, err := snapshots.List(group)
	for _, meta := range list {
		if meta.Index+1 >= loaded.First && meta.Index <= loaded.Snapshot.Index {
			usable = append(usable, meta)
		}
	}
	if !loaded.Snapshot.IsSyncPoint() {
		return usable, err
	}
	list, listErr := snapshots.List(RecoveryGroup(group))
	for _, meta := range list {
		if meta.Index+1 < loaded.First || meta.Index >= loaded.Next {
			continue
		}
		if refused := checkNoRollback(log, group, meta.Index+1, loaded.Next); refused != nil {
			err = errors.Join(err, refused)
		} else {
			usable = append(usable, meta)
		}
	}
	return usable, errors.Join(err, listErr)
}

// checkNoRollback returns an error if an entry in the range [from, to) finishes an upload.
func checkNoRollback(log persistentlog.PersistentLog, group raft.GroupID, from, to raft.Index) error {
	for from < to {
		blocks, err := log.Blocks(group, from, to, LogReadBytes)
		if err != nil {
			return err
		}
		for _, b := range blocks {
			from = b.Next()
			if b.Kind() != raft.KindRollback {
				continue
			}
			for body := range b.Entries() {
				if s, err := wire.DecodeRollback(body); err != nil || s.Op == wire.RollbackFinish {
					return errors.Join(err, fmt.Errorf("entry %d rolls the group back, and the server has not executed it: "+
						"recover another server, or create the new cluster from the backup of that rollback", b.First()))
				}
			}
		}
	}
	return nil
}

// SnapshotAdvice tells an operator how to get the state out of a store that has only a sync point.
const SnapshotAdvice = "its state is in the storage of the application's state machine, which only the application can read: " +
	"start the application on this server, and run `oarlock snapshot CONFIG ID` (no leader is needed). If the server reports a " +
	"damaged or contradicting log, restart it instead, and wait for the log line \"saved the state\". Then stop it, and try again"
