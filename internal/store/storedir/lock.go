package storedir

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/owndir"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog"
)

// Lock locks the directory, regardless of the path used to reach it. The error matches ErrInUse if this or another
// process already holds the lock.
func (k Kind) Lock(f vfs.FS, dir string) (io.Closer, error) {
	lock, err := LockDir(f, dir)
	if inUse := new(owndir.InUseError); errors.As(err, &inUse) {
		return nil, fmt.Errorf("%w: %s: %w (servers cannot share a directory: stop the other server first, or use another directory)",
			persistentlog.ErrInUse, dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %s cannot be written: %w", k.Name, dir, err)
	}
	return lock, nil
}

// LockDir locks the lock file in dir. On the operating system's file system it does not call f.Lock, because a process
// loses that lock as soon as it reads the lock file. The error is an *owndir.InUseError if the lock is already held.
func LockDir(f vfs.FS, dir string) (io.Closer, error) {
	if isOSFileSystem(f) {
		lock, err := workdir.Use(dir, owndir.Acquire)
		if err != nil {
			return nil, err
		}
		return lock, nil
	}
	lock, err := f.Lock(f.PathJoin(dir, LockName))
	switch {
	case err == nil:
		return lock, nil
	case err.Error() == "lock held by current process": // Pebble has no error value for this case.
		return nil, &owndir.InUseError{Path: dir}
	case isLockConflict(err):
		return nil, &owndir.InUseError{}
	}
	return nil, err
}

// isOSFileSystem reports whether f is the operating system's file system, or a wrapper around it.
func isOSFileSystem(f vfs.FS) bool { return vfs.Root(f) == vfs.Default }
