//go:build unix

package archive

import (
	"path/filepath"
	"syscall"
)

// isMountPoint reports whether a directory is on another file system than its parent.
func isMountPoint(path string) bool {
	var own, parent syscall.Stat_t
	return syscall.Stat(path, &own) == nil && syscall.Stat(filepath.Dir(path), &parent) == nil && own.Dev != parent.Dev
}
