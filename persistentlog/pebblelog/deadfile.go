package pebblelog

import (
	"io"
	"io/fs"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// discardFile replaces a file that could not be opened for writing. It discards all writes. The store has already
// failed at that point, so these writes are never reported as durable.
type discardFile struct{ path string }

func (discardFile) Close() error                           { return nil }
func (discardFile) Read([]byte) (int, error)               { return 0, io.EOF }
func (discardFile) ReadAt([]byte, int64) (int, error)      { return 0, io.EOF }
func (discardFile) Write(p []byte) (int, error)            { return len(p), nil }
func (discardFile) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }
func (discardFile) Preallocate(int64, int64) error         { return nil }
func (discardFile) Sync() error                            { return nil }
func (discardFile) SyncTo(int64) (bool, error)             { return true, nil }
func (discardFile) SyncData() error                        { return nil }
func (discardFile) Prefetch(int64, int64) error            { return nil }
func (discardFile) Fd() uintptr                            { return vfs.InvalidFd }
func (d discardFile) Stat() (vfs.FileInfo, error)          { return discardFileInfo(d), nil }

type discardFileInfo struct{ path string }

func (d discardFileInfo) Name() string         { return d.path }
func (discardFileInfo) Size() int64            { return 0 }
func (discardFileInfo) Mode() fs.FileMode      { return 0 }
func (discardFileInfo) ModTime() time.Time     { return time.Time{} }
func (discardFileInfo) IsDir() bool            { return false }
func (discardFileInfo) Sys() any               { return nil }
func (discardFileInfo) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }
