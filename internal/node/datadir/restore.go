package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// Origin describes the backup that a directory is restored from.
type Origin struct {
	Application string `json:"application"`
	Version     string `json:"version"`
	Entries     bool   `json:"entries"` // whether the backup has log entries, which the first start executes
}

// OldCluster is the cluster that a backup was taken from. If one of its servers is started again, there are two
// clusters with different data.
type OldCluster struct {
	Cluster string            `json:"cluster"`
	Servers map[string]string `json:"servers"` // addresses by server id

	// Releases before 0.9.0 omit these fields.
	Store    string    `json:"store,omitempty"`   // the store that was restored
	Taken    time.Time `json:"taken,omitzero"`    // when the backup was taken
	Restored time.Time `json:"restored,omitzero"` // when the store was complete
	State    string    `json:"state,omitempty"`   // describes the chosen state, unless it is the backup's last one
}

// restoreRecord is the content of the file RestoringName.
type restoreRecord struct {
	Origin
	Store string `json:"store,omitempty"` // the store that the restore writes; empty before release 0.6.0
}

// Restoring reports whether a restore has begun and not finished.
func (d Dir) Restoring() (bool, error) { return exists(d.Path(RestoringName)) }

// RequireNoStoreFiles returns an error if the log or the snapshots have files. They may belong to a store that has only lost
// its identity file.
func (d Dir) RequireNoStoreFiles() error {
	for _, part := range []string{LogName, SnapshotsName} {
		if names, err := d.contents(part); err != nil {
			return err
		} else if len(names) > 0 {
			return fmt.Errorf("%s is not empty (it contains %s): move its contents away, or restore "+
				"into a different directory", d.Path(part), names[0])
		}
	}
	return nil
}

// MissingDirs returns the directories that a restore would create, each before its parent.
func (d Dir) MissingDirs() (missing []string) {
	paths := []string{d.Log(), d.Snapshots()}
	for dir := filepath.Clean(string(d)); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		paths = append(paths, dir)
	}
	for _, path := range paths {
		if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
			missing = append(missing, path)
		}
	}
	return missing
}

// BeginRestore marks the directory as being restored into the given store. The directory must have no store files.
func (d Dir) BeginRestore(store raft.StoreID) error {
	if err := Dir(d.Snapshots()).Create(); err != nil {
		return err
	}
	if err := d.writeJSON(RestoringName, restoreRecord{Store: store.String()}); err != nil {
		return err
	}
	if err := errors.Join(d.tag(SnapshotsName, store.String()), d.forgetGroups()); err != nil {
		return err
	}
	// Mark the directory as joined: a store that lacks its data must not bootstrap an empty cluster, even if an older
	// version opens it.
	return d.MarkJoined()
}

// UndoRestore deletes the partly restored store. The markers are removed last, because a partial store without them
// could bootstrap an empty cluster. UndoRestore then removes the directories that MissingDirs returned before the restore.
func (d Dir) UndoRestore(created ...string) error {
	if err := d.DeleteRestoredFiles(); err != nil {
		return err
	}
	if err := d.remove(JoinedName); err != nil {
		return err
	}
	if err := d.remove(RestoringName); err != nil {
		return err
	}
	for _, dir := range created {
		// ErrExist means that the directory is not empty: another member's directory may have been created in it.
		if err := osfile.IgnoreMissing(os.Remove(dir)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// DeleteRestoredFiles deletes the files of an unfinished restore, and keeps its markers. It deletes nothing if it finds
// the files of another store.
func (d Dir) DeleteRestoredFiles() error {
	var record restoreRecord
	text, err := smallfile.Read(d.Path(RestoringName), markerBytesMax)
	if err != nil {
		return osfile.IgnoreMissing(err)
	}
	// Earlier releases name no store, and could leave a torn marker. Their restores must stay repeatable.
	if json.Unmarshal(text, &record) == nil && record.Store != "" {
		for _, part := range []string{LogName, SnapshotsName} {
			if disposable, err := d.isDisposable(part, record.Store); err != nil {
				return err
			} else if !disposable {
				return fmt.Errorf("%s has files that the unfinished restore has not written, so nothing was deleted: to use them, "+
					"mount all disks of their store and remove the file %s; to restore, move them away", d.Path(part), d.Path(RestoringName))
			}
		}
	}
	if err := errors.Join(d.empty(LogName, record.Store), d.empty(SnapshotsName, record.Store), d.forgetGroups()); err != nil {
		return fmt.Errorf("%s holds an unfinished restore: repeat the restore: %w", d, err)
	}
	return nil
}

// EndRestore marks the restore as complete, so that the server can start.
func (d Dir) EndRestore(store raft.StoreID, origin Origin, old OldCluster) error {
	// Remove the commit times of any earlier log: they would make a point-in-time restore select the wrong entries.
	if err := d.remove(TimesName); err != nil {
		return err
	}
	if err := d.writeJSON(ReplacedName, old); err != nil {
		return err
	}
	if err := d.markRestored(restoreRecord{Origin: origin, Store: store.String()}); err != nil {
		return err
	}
	return d.untag(SnapshotsName, store.String())
}

func (d Dir) markRestored(record restoreRecord) error {
	if record.Application == "" {
		return d.remove(RestoringName)
	}
	if err := d.writeJSON(RestoringName, record); err != nil {
		return err
	}
	if err := os.Rename(d.Path(RestoringName), d.Path(RestoredName)); err != nil {
		return err
	}
	return d.Sync()
}

// Origin returns the origin of a restored store, until ForgetOrigin is called. It finds nothing if the backup named no
// application.
func (d Dir) Origin() (origin Origin, found bool, err error) {
	found, err = d.readJSON(RestoredName, &origin)
	return origin, found, err
}

// ForgetOrigin records that the right application has started on the restored store.
func (d Dir) ForgetOrigin() error { return d.remove(RestoredName) }

// OldCluster returns the cluster that the store was restored from.
func (d Dir) OldCluster() (old OldCluster, found bool, err error) {
	found, err = d.readJSON(ReplacedName, &old)
	return old, found, err
}
