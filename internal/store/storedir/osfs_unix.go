//go:build unix

package storedir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/owndir"
	"github.com/oarlock/oarlock/internal/system/eintr"
	"github.com/oarlock/oarlock/internal/system/workdir"
)

// Permissions for the files and directories that a store creates. Only the owner has access.
const (
	DirMode  fs.FileMode = 0o700
	FileMode fs.FileMode = 0o600
)

// privateFS is the operating system's file system as the logs use it. New files and directories are accessible only to
// their owner, regardless of the umask, because a log contains the application's data. It also retries system calls after
// EINTR where Pebble's vfs bypasses package os, which would retry them.
type privateFS struct{ vfs.FS }

// PrivateFS wraps inner so that new files and directories are accessible only to their owner, and so that no call fails
// with EINTR. The result follows the paths from workdir.Pin.
func PrivateFS(inner vfs.FS) vfs.FS { return privateFS{pinnedFS{inner}} }

func (p privateFS) Unwrap() vfs.FS { return p.FS }

func (p privateFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := p.FS.Create(name, category)
	return makePrivate(name, file, err)
}

func (p privateFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := p.FS.OpenReadWrite(name, category, opts...)
	return makePrivate(name, file, err)
}

func (p privateFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := p.FS.ReuseForWrite(oldname, newname, category)
	return makePrivate(newname, file, err)
}

func (p privateFS) MkdirAll(dir string, _ fs.FileMode) error { return p.FS.MkdirAll(dir, DirMode) }

func (p privateFS) GetDiskUsage(path string) (usage vfs.DiskUsage, err error) {
	err = eintr.Retry(func() (err error) {
		usage, err = p.FS.GetDiskUsage(path)
		return err
	})
	return usage, err
}

// makePrivate takes the results of opening a file for writing, sets the file's mode and wraps the file.
func makePrivate(name string, file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	if err := workdir.Do(name, func(name string) error { return os.Chmod(name, FileMode) }); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return retryingFile{file}, nil
}

// retryingFile retries SyncData, SyncTo and Preallocate after EINTR. The other methods of vfs.File use package os, which
// already retries.
type retryingFile struct{ vfs.File }

func (f retryingFile) SyncData() error { return eintr.Retry(f.File.SyncData) }

func (f retryingFile) SyncTo(length int64) (fullSync bool, err error) {
	err = eintr.Retry(func() (err error) {
		fullSync, err = f.File.SyncTo(length)
		return err
	})
	return fullSync, err
}

func (f retryingFile) Preallocate(offset, length int64) error {
	return eintr.Retry(func() error { return f.File.Preallocate(offset, length) })
}

// allocatedBytes returns how much of a file is backed by disk blocks. For an in-memory file it returns the size.
func allocatedBytes(info fs.FileInfo) int64 {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return min(info.Size(), stat.Blocks*512)
	}
	return info.Size()
}

// hasNoLinks reports whether the link count of an open file is zero.
func hasNoLinks(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Nlink == 0
}

// CheckModes checks the permissions of dir. It makes a group-writable directory private, returns an error if that would
// not make the directory safe, and logs a warning if other users can read the directory.
func (k Kind) CheckModes(dir string, logger *slog.Logger) error {
	changed, err := owndir.MakePrivate(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", k.Name, err)
	}
	if changed {
		logger.Info(k.Name+": removed group write permission from the store", "dir", dir)
		return nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", k.Name, err)
	}
	if mode := info.Mode().Perm(); mode&0o055 != 0 {
		logger.Warn(k.Name+": other users can read the store", "dir", dir, "mode", mode.String())
	}
	return nil
}

// isLockConflict reports whether an error from vfs.FS.Lock means that the lock is already held, as opposed to a failure
// to open the lock file.
func isLockConflict(err error) bool {
	var path *fs.PathError
	if errors.As(err, &path) {
		return false
	}
	return errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES)
}
