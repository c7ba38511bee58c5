//go:build !oarlock_portable

package owndir

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/system/forks"
)

// On Linux the lock file carries two locks on separate byte ranges (design/storage.md#locks):
//
//   - An open file description (OFD) lock excludes other processes. Unlike a POSIX lock, it stays in force when this
//     process closes another descriptor of the file.
//   - A POSIX lock on the first byte lets other processes learn the holder's process id, which the kernel does not
//     report for an OFD lock. Losing this lock only makes their error message less precise.
const (
	pidLockOffset = 0
	ofdLockOffset = 1
)

// ReportsProcess is true if an InUseError can name the other process that holds a lock.
const ReportsProcess = true

// staleLockTimeout is how long lockOpenFile retries if it finds an OFD lock without a POSIX lock. A released OFD lock
// can stay in force for a moment: a child that was forked while lockThroughMapping had the file open holds the lock
// until it calls exec. Tests shorten the timeout.
var staleLockTimeout = time.Second

const staleLockPause = 5 * time.Millisecond

// lockOpenFile takes both locks. If it succeeds, unlock releases them and closes file.
func lockOpenFile(file *os.File) (unlock func() error, err error) {
	unlockOFD, err := takeOFDLock(file)
	for deadline := time.Now().Add(staleLockTimeout); isLockConflict(err) && time.Now().Before(deadline); {
		if _, hasOwner := findLock(file, pidLockOffset); hasOwner {
			break
		}
		time.Sleep(staleLockPause)
		unlockOFD, err = takeOFDLock(file)
	}
	if err != nil {
		return nil, err
	}
	// The POSIX lock comes last, because takeOFDLock closes a descriptor of the file, which would release it.
	if err := setLock(file, unix.F_SETLK, unix.F_WRLCK, pidLockOffset, 1); err != nil {
		return nil, errors.Join(err, unlockOFD())
	}
	return func() error { return errors.Join(unlockOFD(), file.Close()) }, nil
}

// takeOFDLock takes the OFD lock through a memory mapping where possible, and otherwise through file.
func takeOFDLock(file *os.File) (unlock func() error, err error) {
	if IsCommonLocalFS(file.Fd()) {
		if unlock, err := lockThroughMapping(file); !errors.Is(err, errors.ErrUnsupported) {
			return unlock, err
		}
	}
	if err := setLock(file, unix.F_OFD_SETLK, unix.F_WRLCK, ofdLockOffset, toEndOfFile); err != nil {
		return nil, err
	}
	// Unlock explicitly: closing file does not release the lock while a forked child has a copy of the descriptor.
	return func() error { return setLock(file, unix.F_OFD_SETLK, unix.F_UNLCK, ofdLockOffset, toEndOfFile) }, nil
}

// lockThroughMapping takes an OFD lock that forked children do not inherit. The kernel keeps an OFD lock until the last
// reference to the open file is gone. If that reference were a descriptor, a forked worker would get a copy, and a
// killed server could not restart until the worker exits. The only reference is therefore a memory mapping, which
// MADV_DONTFORK keeps out of children. The error matches errors.ErrUnsupported if a mapping cannot hold the lock.
func lockThroughMapping(file *os.File) (unlock func() error, err error) {
	defer forks.Postpone()()
	mapped, err := openLockFile(file.Name())
	if err != nil {
		return nil, err
	}
	mapping, err := unix.Mmap(int(mapped.Fd()), 0, os.Getpagesize(), unix.PROT_NONE, unix.MAP_PRIVATE)
	if err != nil {
		return nil, errors.Join(errors.ErrUnsupported, err, mapped.Close())
	}
	unlock = func() error { return unix.Munmap(mapping) }
	if err = unix.Madvise(mapping, unix.MADV_DONTFORK); err != nil {
		err = errors.Join(errors.ErrUnsupported, err)
	} else {
		err = setLock(mapped, unix.F_OFD_SETLK, unix.F_WRLCK, ofdLockOffset, toEndOfFile)
	}
	if err = errors.Join(err, mapped.Close()); err != nil {
		return nil, errors.Join(err, unlock())
	}
	// Check that the lock is still held. A sandbox that emulates Linux may release it together with the descriptor.
	if _, locked := findLock(file, ofdLockOffset); !locked {
		return nil, errors.Join(errors.ErrUnsupported, unlock())
	}
	return unlock, nil
}
