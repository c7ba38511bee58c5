package backup

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"time"
)

// A backup is written to the partial file .NAME.NUMBER.partial, which its writer keeps locked. A partial file without a
// lock was left by a process that was killed.
var partialName = regexp.MustCompile(`^\.(.+)\.[0-9]+\.partial$`)

// partialIdleMin is how long a partial file must be unchanged to count as abandoned, if its lock cannot decide that.
const partialIdleMin = time.Hour

// errLocked means that another writer holds the lock of a partial file.
var errLocked = errors.New("the file is locked")

// createPartial creates and locks a partial file for path. The lock lasts until unlock is called, even if the file is
// closed before that.
func createPartial(path string) (file *os.File, unlock func(), err error) {
	for {
		if file, err = os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*.partial"); err != nil {
			return nil, nil, err
		}
		unlock, err = lockFile(file.Name())
		if _, statErr := os.Stat(file.Name()); !errors.Is(err, errLocked) && !errors.Is(statErr, os.ErrNotExist) {
			// Continue without a lock if the file system has none. The file's age then protects it.
			return file, unlock, nil
		}
		// Start again with another file: another writer has taken this one for abandoned, and removes it.
		unlock()
		if err := file.Close(); err != nil {
			return nil, nil, err
		}
	}
}

// removeAbandonedPartials removes the partial files that killed writers have left next to path. That includes those for
// other names, because a name often contains the date. Errors are ignored: a file that belongs to another user must not
// prevent a backup.
func removeAbandonedPartials(path string) {
	entries, _ := os.ReadDir(filepath.Dir(path))
	for _, entry := range entries {
		match := partialName.FindStringSubmatch(entry.Name())
		if match == nil || !entry.Type().IsRegular() {
			continue
		}
		partial := filepath.Join(filepath.Dir(path), entry.Name())
		own := match[1] == filepath.Base(path)
		// Keep a file for another name unless it is an idle backup. It may belong to another program, or to a release
		// that takes no lock.
		stat, err := entry.Info()
		idle := err == nil && time.Since(stat.ModTime()) >= partialIdleMin
		if !own && !(idle && beginsLikeBackup(partial)) {
			continue
		}
		unlock, err := lockFile(partial)
		if err == nil || idle && !errors.Is(err, errLocked) {
			_ = os.Remove(partial)
		}
		unlock()
	}
}

func beginsLikeBackup(path string) bool {
	return WithFile(path, func(from io.Reader) error {
		head, err := io.ReadAll(io.LimitReader(from, int64(len(magic))))
		if err == nil && string(head) != magic {
			return ErrFormat
		}
		return err
	}) == nil
}
