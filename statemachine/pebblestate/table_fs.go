package pebblestate

import (
	"bufio"
	"errors"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableFS adapts how Pebble writes and ingests tables.
type tableFS struct{ vfs.FS }

// Unwrap returns the underlying file system, as vfs.FS requires.
func (t tableFS) Unwrap() vfs.FS { return t.FS }

// Link moves a staged table into the database, because some file systems have no hard links.
func (t tableFS) Link(from, to string) error {
	if strings.HasSuffix(from, stagedSuffix) {
		return t.Rename(from, to)
	}
	return t.FS.Link(from, to)
}

// Remove also succeeds for a staged table that Link has moved.
func (t tableFS) Remove(name string) error {
	err := t.FS.Remove(name)
	if strings.HasSuffix(name, stagedSuffix) && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func isTable(name string) bool {
	return strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, stagedSuffix)
}

// Create buffers the writes to a table. Pebble writes about 4 KiB at a time, which costs the kernel twice the time.
func (t tableFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := t.FS.Create(name, category)
	if err != nil || !isTable(name) {
		return file, err
	}
	return bufferedFile{file, bufio.NewWriterSize(file, tableBufferBytes)}, nil
}

const tableBufferBytes = 256 << 10

// bufferedFile is a file that is only appended to, and is not read until it is closed.
type bufferedFile struct {
	vfs.File
	buffer *bufio.Writer
}

func (f bufferedFile) Write(p []byte) (int, error) { return f.buffer.Write(p) }

func (f bufferedFile) Sync() error { return errors.Join(f.buffer.Flush(), f.File.Sync()) }

func (f bufferedFile) SyncData() error { return errors.Join(f.buffer.Flush(), f.File.SyncData()) }

func (f bufferedFile) Close() error { return errors.Join(f.buffer.Flush(), f.File.Close()) }

// SyncTo never reports a full sync, because it leaves the buffer as it is.
func (f bufferedFile) SyncTo(length int64) (full bool, err error) {
	_, err = f.File.SyncTo(length)
	return false, err
}
