//go:build unix && !aix && !solaris

package backup

import (
	"errors"
	"os"
	"syscall"
)

// lockFile locks a file without waiting. The lock ends with the process. unlock is never nil.
func lockFile(path string) (unlock func(), err error) {
	file, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0) // NFS needs write access for an exclusive lock
	if err != nil {
		return func() {}, err
	}
	if err = syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		err = errLocked
	}
	return func() { _ = file.Close() }, err // nothing was written, so a failure loses nothing
}
