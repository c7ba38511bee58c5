package storedir

import (
	"errors"
	"io/fs"
	"log/slog"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/windows"
)

// Permissions for the files and directories that a store creates. Only the owner has access.
const (
	DirMode  fs.FileMode = 0o700
	FileMode fs.FileMode = 0o600
)

// PrivateFS returns inner unchanged on Windows, where access control lists are inherited from the parent directory and
// mode bits do not control access.
func PrivateFS(inner vfs.FS) vfs.FS { return inner }

// CheckModes does nothing on Windows.
func (k Kind) CheckModes(string, *slog.Logger) error { return nil }

// allocatedBytes returns the size of the file. Files on Windows are not sparse unless their creator asks for it.
func allocatedBytes(info fs.FileInfo) int64 { return info.Size() }

// hasNoLinks returns false, because Windows reports no link count in a FileInfo.
func hasNoLinks(fs.FileInfo) bool { return false }

func isLockConflict(err error) bool {
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION)
}
