package datadir

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// Each part of a store may have its own disk, which may be mounted between a crash and the next start. So a marker in the
// data directory never permits a deletion by itself. It names a store, and each part must show that it belongs to that
// store: the log by its id, and any other part by a tag, which is an empty file with the id in its name.

const tagPrefix = "disposable-"

// contents returns the names in a part of the store, without those that hold no data.
func (d Dir) contents(part string) (names []string, err error) {
	entries, err := os.ReadDir(d.Path(part))
	for _, entry := range entries {
		if name := entry.Name(); name != storefile.LockName && name != storefile.LostAndFoundName && !strings.HasPrefix(name, tagPrefix) {
			names = append(names, name)
		}
	}
	return names, osfile.IgnoreMissing(err)
}

// HasFiles reports whether a part of the store, such as StateName, is more than an empty mount point.
func (d Dir) HasFiles(part string) (bool, error) {
	names, err := d.contents(part)
	return len(names) > 0, err
}

// HasShards reports whether any store has kept shards here. An application's own files in that folder do not count.
func (d Dir) HasShards() (bool, error) {
	if info, err := os.Stat(d.Path(ShardsName)); err != nil || !info.IsDir() {
		return false, osfile.IgnoreMissing(err)
	}
	names, err := d.contents(ShardsName)
	return slices.ContainsFunc(names, func(name string) bool {
		_, err := raft.ParseStoreID(name)
		return err == nil
	}), err
}

// tag records in a part that it may be deleted together with the given store. It ignores a part that does not exist.
func (d Dir) tag(part, store string) error {
	return osfile.IgnoreMissing(Dir(d.Path(part)).write(tagPrefix+store, ""))
}

func (d Dir) untag(part, store string) error { return Dir(d.Path(part)).remove(tagPrefix + store) }

// isDisposable reports whether a part holds nothing but files of the given store.
func (d Dir) isDisposable(part, store string) (bool, error) {
	if found, err := d.HasFiles(part); err != nil || !found {
		return err == nil, err
	}
	if part != LogName {
		return exists(filepath.Join(d.Path(part), tagPrefix+store))
	}
	ids, err := d.StoreIDs() // A log without any id is partly formatted or partly deleted.
	return err == nil && !slices.ContainsFunc(ids, func(id raft.StoreID) bool { return id.String() != store }), err
}

// empty deletes the files of a part, and its tag last. It keeps the directory, which may be a mount point.
func (d Dir) empty(part, store string) error {
	names, err := d.contents(part)
	if err != nil {
		return err
	}
	dir := Dir(d.Path(part))
	for _, name := range append(names, storefile.LockName) {
		if err := os.RemoveAll(dir.Path(name)); err != nil {
			return err
		}
	}
	if err := dir.Sync(); err != nil {
		return osfile.IgnoreMissing(err)
	}
	return d.untag(part, store)
}

// Discard deletes the log of a store, and the given other parts. The caller has proved that they hold no data. If
// Discard is interrupted, ResumeDiscard finishes it.
func (d Dir) Discard(store raft.StoreID, parts ...string) error {
	for _, part := range parts {
		if err := d.tag(part, store.String()); err != nil {
			return err
		}
	}
	if err := d.write(DiscardingName, store.String()+"\n"); err != nil {
		return err
	}
	return d.ResumeDiscard()
}

// ResumeDiscard finishes a Discard that has begun. Otherwise it does nothing.
func (d Dir) ResumeDiscard() error {
	text, err := smallfile.Read(d.Path(DiscardingName), markerBytesMax)
	if err != nil {
		return osfile.IgnoreMissing(err)
	}
	// The marker of release 0.5.0 names no store, so it proves nothing.
	if store, err := raft.ParseStoreID(strings.TrimSpace(string(text))); err == nil {
		if err := d.discardParts(store.String()); err != nil {
			return err
		}
	}
	return d.remove(DiscardingName)
}

func (d Dir) discardParts(store string) error {
	all := true
	for _, part := range []string{LogName, SnapshotsName, StateName} {
		disposable, err := d.isDisposable(part, store)
		if disposable {
			err = d.empty(part, store)
		}
		if err != nil {
			return err
		}
		all = all && disposable
	}
	if !all {
		return nil // The remaining files describe the store that the other parts belong to.
	}
	if info, err := os.Lstat(d.State()); err == nil && info.IsDir() {
		_ = os.Remove(d.State()) // This fails for a mount point, which may stay.
	}
	return d.forgetGroups()
}
