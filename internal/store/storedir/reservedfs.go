package storedir

import (
	"io/fs"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/system/errno"
)

const (
	// diskFullTimeout is how long a write waits for free space after the reserve is used up. Meanwhile the server keeps
	// answering reads, and a snapshot, a compaction or an operator may free some space.
	diskFullTimeout    = 10 * time.Second
	diskFullRetryPause = 5 * time.Millisecond
)

// reservedFS is the file system for the log's essential files. If a call fails because the disk is full, reservedFS
// releases part of the reserve and repeats the call.
//
// Repeating is safe for calls whose effect becomes durable only with a later sync: nothing has been acknowledged yet,
// and a failed write reports how many bytes it wrote. A failed sync is never repeated, because the state of the disk is
// then unknown.
type reservedFS struct {
	vfs.FS
	reserve *Reserve
	fence   *Fence
}

// WithReserve wraps f for use with essential log files: a write that fails because the disk is full is retried with
// space released from the reserve. If r is nil, WithReserve returns f.
func WithReserve(f vfs.FS, r *Reserve, fence *Fence) vfs.FS {
	if r == nil {
		return f
	}
	return &reservedFS{FS: f, reserve: r, fence: fence}
}

// WithoutReserve undoes WithReserve. Use the result for optional files, which must not consume the reserve.
func WithoutReserve(f vfs.FS) vfs.FS {
	if reserved, ok := f.(*reservedFS); ok {
		return reserved.FS
	}
	return f
}

// IsDiskFull reports whether err indicates a full disk or an exceeded disk quota.
func IsDiskFull(err error) bool {
	return errno.Is(err, syscall.ENOSPC) || errno.Is(err, syscall.EDQUOT)
}

// callWithRetry runs call, and repeats it if it fails because the disk is full.
func (f *reservedFS) callWithRetry(path string, call func() error) error {
	return f.retryWhileFull(path, call(), call)
}

// retryWhileFull repeats a call that failed with err, as long as the disk is full. It first releases the reserve piece
// by piece, and then waits up to diskFullTimeout. It stops as soon as the store has failed for another reason.
func (f *reservedFS) retryWhileFull(path string, err error, call func() error) error {
	if !IsDiskFull(err) {
		return err
	}
	f.reserve.recordDiskFull(f.fence, path, err)
	until := time.Now().Add(diskFullTimeout)
	for tries := 0; IsDiskFull(err) && !f.fence.Failed(); tries++ {
		if gave := f.reserve.releasePiece(); !gave || tries >= 2*reservePieces {
			if f.fence.closing.Load() || !time.Now().Before(until) {
				break
			}
			time.Sleep(diskFullRetryPause)
		}
		if !f.fence.Failed() {
			err = call()
		}
	}
	return err
}

// openWithRetry is like callWithRetry for a call that opens a file.
func (f *reservedFS) openWithRetry(name string, call func() (vfs.File, error)) (file vfs.File, err error) {
	err = f.callWithRetry(name, func() (err error) {
		file, err = call()
		return err
	})
	if err != nil {
		return nil, err
	}
	return &reservedFile{File: file, fs: f, path: name}, nil
}

// Unwrap returns the underlying file system, as vfs.FS requires.
func (f *reservedFS) Unwrap() vfs.FS { return f.FS }

func (f *reservedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openWithRetry(name, func() (vfs.File, error) { return f.FS.Create(name, category) })
}

func (f *reservedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.openWithRetry(name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

func (f *reservedFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openWithRetry(newname, func() (vfs.File, error) { return f.FS.ReuseForWrite(oldname, newname, category) })
}

func (f *reservedFS) Link(oldname, newname string) error {
	return f.callWithRetry(newname, func() error { return f.FS.Link(oldname, newname) })
}

func (f *reservedFS) Rename(oldname, newname string) error {
	return f.callWithRetry(newname, func() error { return f.FS.Rename(oldname, newname) })
}

func (f *reservedFS) MkdirAll(dir string, perm fs.FileMode) error {
	return f.callWithRetry(dir, func() error { return f.FS.MkdirAll(dir, perm) })
}

// reservedFile is a file of the log that was opened for writing.
type reservedFile struct {
	vfs.File
	fs   *reservedFS
	path string
}

func (f *reservedFile) Write(p []byte) (int, error) { return f.writeWithRetry(p, f.File.Write) }

func (f *reservedFile) WriteAt(p []byte, at int64) (int, error) {
	done := at
	return f.writeWithRetry(p, func(rest []byte) (int, error) {
		n, err := f.File.WriteAt(rest, done)
		done += int64(n)
		return n, err
	})
}

// writeWithRetry writes p. If the disk is full, it releases space and writes the remaining bytes.
func (f *reservedFile) writeWithRetry(p []byte, write func([]byte) (int, error)) (int, error) {
	n, err := write(p)
	if err == nil || !IsDiskFull(err) || !canResumeWrite(f.File) {
		return n, err
	}
	err = f.fs.retryWhileFull(f.path, err, func() error {
		more, err := write(p[n:])
		n += more
		return err
	})
	return n, err
}
