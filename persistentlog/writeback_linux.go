package persistentlog

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/persistentlog/internal/eintr"
)

// writeBack has the kernel begin to write a range to the disk, and waits until what it began to write before is there. In
// contrast to a sync, the disk stays busy, and the file system records nothing: a snapshot of 256 MiB takes half as long.
func (f diskFile) writeBack(from, size int64) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = eintr.Retry(func() error {
			if err := unix.SyncFileRange(int(fd), 0, from, unix.SYNC_FILE_RANGE_WAIT_BEFORE); err != nil {
				return err
			}
			return unix.SyncFileRange(int(fd), from, size, unix.SYNC_FILE_RANGE_WRITE)
		})
	})
	if errors.Is(failed, unix.ENOSYS) || errors.Is(failed, unix.EINVAL) || errors.Is(failed, unix.EOPNOTSUPP) {
		return f.Sync()
	}
	return errors.Join(err, failed)
}
