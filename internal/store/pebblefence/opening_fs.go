package pebblefence

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// openingFS hides from pebble.Open a failure of its last listing, which only looks for obsolete files. By then Pebble may
// be reading the tables that it has just flushed, on a goroutine. It would free their cache without waiting for that
// goroutine, whose panic would end the process.
type openingFS struct {
	vfs.FS
	hasReplayed atomic.Bool // Pebble creates a write-ahead log only after it has replayed the old ones
	listErr     error       // the hidden failure
}

// Unwrap returns the underlying file system, as vfs.FS requires.
func (o *openingFS) Unwrap() vfs.FS { return o.FS }

// Create implements vfs.FS.
func (o *openingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".log") {
		o.hasReplayed.Store(true)
	}
	return o.FS.Create(name, category)
}

// List implements vfs.FS.
func (o *openingFS) List(dir string) ([]string, error) {
	names, err := o.FS.List(dir)
	if err != nil && o.hasReplayed.Load() {
		o.listErr = err
		return nil, nil
	}
	return names, err
}
