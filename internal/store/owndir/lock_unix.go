//go:build unix

package owndir

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/system/eintr"
	"github.com/oarlock/oarlock/internal/system/forks"
)

// lockFile creates the file if necessary and locks it against other processes. Every kind of lock used here conflicts
// with a POSIX lock on the whole file, which is the lock that versions 0.1.0 and 0.2.0 take.
func lockFile(path string) (unlock func() error, err error) {
	resume := forks.Postpone()
	file, err := openLockFile(path)
	if err != nil {
		resume()
		return nil, err
	}
	forget := forks.CloseInChild(file)
	resume()
	release, err := lockOpenFile(file)
	if isLockingUnsupported(err) || errors.Is(err, unix.EINVAL) {
		// Fall back to a POSIX lock. It is the last resort, because the process loses it on closing any descriptor of the file.
		release, err = file.Close, setLock(file, unix.F_SETLK, unix.F_WRLCK, 0, toEndOfFile)
	}
	switch {
	case err == nil:
		return func() error {
			defer forget()
			return release()
		}, nil
	case isLockConflict(err):
		pid, _ := findLock(file, 0)
		err = &InUseError{Process: pid}
	default:
		err = &os.PathError{Op: "lock", Path: path, Err: err}
	}
	defer forget()
	return nil, errors.Join(err, file.Close())
}

// Lacks reports whether the locked directory certainly has no file with the given name. It asks the open directory, so a
// rename of it or of a parent makes no difference.
func (l *Lock) Lacks(name string) (lacks bool) {
	dir, err := l.dir.file.SyscallConn()
	if err == nil {
		err = dir.Control(func(fd uintptr) {
			lacks = errors.Is(unix.Fstatat(int(fd), name, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW), unix.ENOENT)
		})
	}
	return err == nil && lacks
}

func openLockFile(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, fileMode)
}

// toEndOfFile is the length of a lock that covers every byte from its start onwards.
const toEndOfFile = 0

// setLock locks or unlocks a byte range without waiting.
func setLock(file *os.File, command int, lockType int16, start, length int64) error {
	lock := unix.Flock_t{Type: lockType, Whence: io.SeekStart, Start: start, Len: length}
	return eintr.Retry(func() error { return unix.FcntlFlock(file.Fd(), command, &lock) })
}

// findLock reports whether the byte at offset is locked, ignoring the POSIX locks of this process. pid is the holder's
// process id, or 0 if the kernel does not report one.
func findLock(file *os.File, offset int64) (pid int, locked bool) {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: offset, Len: 1}
	err := eintr.Retry(func() error { return unix.FcntlFlock(file.Fd(), unix.F_GETLK, &lock) })
	if err != nil || lock.Type == unix.F_UNLCK {
		return 0, false
	}
	return max(int(lock.Pid), 0), true
}

// isLockConflict reports whether err means that a lock is already held. A *os.PathError comes from opening the file,
// and there EACCES means missing permissions.
func isLockConflict(err error) bool {
	var open *os.PathError
	return !errors.As(err, &open) && (errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES))
}

func isLockingUnsupported(err error) bool {
	return errors.Is(err, unix.ENOLCK) || errors.Is(err, errors.ErrUnsupported)
}
