package pebblefence

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
)

// fenceFS is the file system that Pebble uses. The first modification that fails stops the store, and all later
// modifications are skipped.
//
// fenceFS reports success to Pebble in both cases, because Pebble cannot handle these errors. If creating or closing a
// write-ahead log file fails, Pebble panics in a way that makes the Go runtime terminate the process. It retries a
// failed flush forever, even during Open. After a failed manifest write, its memory no longer matches the disk. Unaware
// of the failure, Pebble keeps running and can be closed. No caller is misled, because the store checks the fence before it
// reports success.
type fenceFS struct {
	vfs.FS
	fence *Fence
}

// Guard returns the file system to give to Pebble instead of inner.
func (f *Fence) Guard(inner vfs.FS) vfs.FS { return &fenceFS{FS: inner, fence: f} }

// Unwrap returns the underlying file system, as vfs.FS requires.
func (f *fenceFS) Unwrap() vfs.FS { return f.FS }

// Lock locks Pebble's directory with storedir.LockDir, which is also used to lock the store's directory.
func (f *fenceFS) Lock(name string) (io.Closer, error) {
	return storedir.LockDir(f.FS, f.PathDir(name))
}

// modify runs one modification of a directory, unless the store has failed. If a file to be removed does not exist,
// modify returns that error. Any other error stops the store, and modify returns nil.
func (f *fenceFS) modify(op, path string, do func() error) error {
	if f.fence.Failed() {
		return nil
	}
	o := f.fence.Begin(op, path)
	err := do()
	f.fence.End(o)
	if err == nil || op == opRemove && errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f.fence.Fail(op, path, err)
	return nil
}

const opRemove = "remove"

// openForWrite calls do to create or open a file. If do fails, or the store has already failed, it returns a discardFile.
func (f *fenceFS) openForWrite(op, path string, do func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	err := f.modify(op, path, func() (err error) {
		file, err = do()
		return err
	})
	if err != nil || file == nil {
		return discardFile{path}, nil
	}
	return &fenceFile{File: file, fs: f, path: path}, nil
}

// Create creates a file. It syncs the directory before creating one of Pebble's marker files, which point to the
// current manifest. Pebble syncs the directory only once for both the marker and the file that it names, so a crash
// could otherwise keep the marker and lose the file.
func (f *fenceFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite("create", name, func() (vfs.File, error) {
		if strings.HasPrefix(f.PathBase(name), "marker.") {
			if err := storedir.SyncDir(f.FS, f.PathDir(name)); err != nil {
				return nil, err
			}
		}
		return f.FS.Create(name, category)
	})
}

// ReuseForWrite creates a new file if the old one is gone. Pebble keeps obsolete write-ahead logs for reuse, and a job that
// deletes old *.log files would otherwise stop all servers, although nothing is lost.
func (f *fenceFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite("reuse", newname, func() (vfs.File, error) {
		file, err := f.FS.ReuseForWrite(oldname, newname, category)
		if errors.Is(err, fs.ErrNotExist) {
			return f.FS.Create(newname, category)
		}
		return file, err
	})
}

func (f *fenceFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.openForWrite("open", name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

func (f *fenceFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &fenceFile{File: dir, fs: f, path: name}, nil
}

func (f *fenceFS) Link(oldname, newname string) error {
	return f.modify("link", newname, func() error { return f.FS.Link(oldname, newname) })
}

func (f *fenceFS) Remove(name string) error {
	return f.modify(opRemove, name, func() error { return f.FS.Remove(name) })
}

func (f *fenceFS) RemoveAll(name string) error {
	return f.modify(opRemove, name, func() error { return f.FS.RemoveAll(name) })
}

func (f *fenceFS) Rename(oldname, newname string) error {
	return f.modify("rename", newname, func() error { return f.FS.Rename(oldname, newname) })
}

func (f *fenceFS) MkdirAll(dir string, perm os.FileMode) error {
	return f.modify("mkdir", dir, func() error { return f.FS.MkdirAll(dir, perm) })
}

// fenceFile is a directory or a writable file opened through fenceFS.
type fenceFile struct {
	vfs.File
	fs   *fenceFS
	path string
}

// modify runs one modification of the file, unless the store has failed.
func (f *fenceFile) modify(op string, do func() error) {
	fence := f.fs.fence
	if fence.Failed() {
		return
	}
	o := fence.Begin(op, f.path)
	err := do()
	fence.End(o)
	if err != nil {
		fence.Fail(op, f.path, err)
	}
}

func (f *fenceFile) Write(p []byte) (int, error) {
	size := len(p)
	f.modify("write", func() error {
		n, err := f.File.Write(p)
		if err == nil && n != size {
			err = io.ErrShortWrite
		}
		return err
	})
	return size, nil
}

// Preallocate does nothing, because Pebble would allocate the size of the largest memtable for every file.
func (f *fenceFile) Preallocate(int64, int64) error { return nil }

func (f *fenceFile) WriteAt(p []byte, at int64) (int, error) {
	f.modify("write", func() error {
		_, err := f.File.WriteAt(p, at)
		return err
	})
	return len(p), nil
}

func (f *fenceFile) Sync() error {
	f.modify("sync", f.File.Sync)
	return nil
}

func (f *fenceFile) SyncData() error {
	f.modify("sync", f.File.SyncData)
	return nil
}

func (f *fenceFile) SyncTo(length int64) (full bool, err error) {
	f.modify("sync", func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, nil
}

// Close closes the underlying file even if the store has failed, so that no descriptor leaks.
func (f *fenceFile) Close() error {
	if err := f.File.Close(); err != nil && !f.fs.fence.Failed() {
		f.fs.fence.Fail("close", f.path, err)
	}
	return nil
}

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
