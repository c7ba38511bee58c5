package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/oarlock/oarlock/internal/store/storefile"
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
}

// lostAndFound is the directory that many file systems have at their root.
const lostAndFound = "lost+found"

// Restoring reports whether a restore has begun and not finished.
func (d Dir) Restoring() (bool, error) { return exists(d.Path(RestoringName)) }

// RequireNoStoreFiles returns an error if the log or snapshot directory contains files, which BeginRestore would
// delete. They may belong to a store that has only lost its identity file.
func (d Dir) RequireNoStoreFiles() error {
	for _, dir := range []string{d.Log(), d.Snapshots()} {
		entries, err := os.ReadDir(dir)
		if ignoreMissing(err) != nil {
			return err
		}
		for _, entry := range entries {
			if entry.Name() != storefile.LockName && entry.Name() != lostAndFound {
				return fmt.Errorf("%s is not empty (it contains %s): move its contents away, or restore "+
					"into a different directory", dir, entry.Name())
			}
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

// BeginRestore marks the directory as being restored, and deletes the files of an interrupted restore.
func (d Dir) BeginRestore() error {
	if err := d.Create(); err != nil {
		return err
	}
	if err := d.writeJSON(RestoringName, Origin{}); err != nil {
		return err
	}
	if err := errors.Join(d.deleteStoreFiles(), d.forgetGroups()); err != nil {
		return err
	}
	// Mark the directory as joined: a store that lacks its data must not bootstrap an empty cluster, even if an older
	// version opens it.
	return d.MarkJoined()
}

// UndoRestore deletes the partly restored store. The markers are removed last, because a partial store without them
// could bootstrap an empty cluster. UndoRestore then removes the directories that MissingDirs returned before the restore.
func (d Dir) UndoRestore(created ...string) error {
	if err := errors.Join(d.deleteStoreFiles(), d.forgetGroups()); err != nil {
		return fmt.Errorf("%s holds an unfinished restore: repeat the restore: %w", d, err)
	}
	if err := d.remove(JoinedName); err != nil {
		return err
	}
	if err := d.remove(RestoringName); err != nil {
		return err
	}
	for _, dir := range created {
		// ErrExist means that the directory is not empty: another member's directory may have been created in it.
		if err := ignoreMissing(os.Remove(dir)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// deleteStoreFiles empties the log and snapshot directories. It keeps the directories, which may be mount points.
func (d Dir) deleteStoreFiles() error {
	for _, dir := range []string{d.Log(), d.Snapshots()} {
		entries, err := os.ReadDir(dir)
		if ignoreMissing(err) != nil {
			return err
		}
		for _, entry := range entries {
			if entry.Name() == lostAndFound {
				continue
			}
			if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
				return err
			}
		}
		if err := ignoreMissing(Dir(dir).Sync()); err != nil {
			return err
		}
	}
	return nil
}

// EndRestore marks the restore as complete, so that the server can start.
func (d Dir) EndRestore(origin Origin, old OldCluster) error {
	// Remove the commit times of any earlier log: they would make a point-in-time restore select the wrong entries.
	if err := d.remove(TimesName); err != nil {
		return err
	}
	if err := d.writeJSON(ReplacedName, old); err != nil {
		return err
	}
	if origin.Application == "" {
		return d.remove(RestoringName)
	}
	if err := d.writeJSON(RestoringName, origin); err != nil {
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
