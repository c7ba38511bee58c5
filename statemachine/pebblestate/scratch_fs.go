package pebblestate

import "github.com/cockroachdb/pebble/v2/vfs"

// scratchFS is for a database that is never opened again, whose creation would otherwise take dozens of syncs. It syncs only
// tables, because Pebble reads those back, and must learn of a failed write first.
type scratchFS struct{ vfs.FS }

// Unwrap returns the underlying file system, as vfs.FS requires.
func (s scratchFS) Unwrap() vfs.FS { return s.FS }

// Create implements vfs.FS.
func (s scratchFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := s.FS.Create(name, category)
	if err != nil || isTable(name) {
		return file, err
	}
	return unsyncedFile{file}, nil
}

// OpenDir implements vfs.FS.
func (s scratchFS) OpenDir(name string) (vfs.File, error) {
	dir, err := s.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return unsyncedFile{dir}, nil
}

// unsyncedFile skips every sync.
type unsyncedFile struct{ vfs.File }

// Sync implements vfs.File.
func (unsyncedFile) Sync() error { return nil }

// SyncData implements vfs.File.
func (unsyncedFile) SyncData() error { return nil }

// SyncTo implements vfs.File.
func (unsyncedFile) SyncTo(int64) (fullSync bool, err error) { return false, nil }
