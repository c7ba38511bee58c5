// Package osfile has the file operations that package os lacks.
package osfile

import (
	"errors"
	"os"
	"runtime"
)

// IgnoreMissing returns nil if err reports that a file does not exist, and otherwise err.
func IgnoreMissing(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// SyncDir makes the names in a directory durable.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" { // Windows cannot sync a directory, and journals renames itself.
		return nil
	}
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
