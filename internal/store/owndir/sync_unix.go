//go:build unix

package owndir

import (
	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/system/eintr"
)

// SyncUnreadable is the fallback for syncing ancestor, a directory above dir that this process has no permission to open.
// If the process cannot write to ancestor either, it has created nothing there, and no sync is needed. Otherwise
// SyncUnreadable syncs the whole file system of dir.
func SyncUnreadable(ancestor, dir string) error {
	if eintr.Retry(func() error { return unix.Access(ancestor, unix.W_OK) }) != nil {
		return nil
	}
	return syncFileSystem(dir)
}
