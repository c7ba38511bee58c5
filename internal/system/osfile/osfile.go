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

// Append adds text to the end of a file, and syncs the file. If it creates the file, every user can read that.
func Append(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Sync(), file.Close())
}
