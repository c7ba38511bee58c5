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

// partialIdleMin is how long a partial file must be unchanged to count as abandoned, where a lock cannot show whether it
// is in use.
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
			// Continue even if the file system does not support locks. Other writers then keep the file as long as it was
			// modified recently.
			return file, unlock, nil
		}
		// Retry with a new file: another writer has mistaken this file for an abandoned one, and is removing it.
		unlock()
		if err := file.Close(); err != nil {
			return nil, nil, err
		}
	}
}

// removeAbandonedPartials removes the partial files that killed writers have left next to path. That includes partial
// files for other backup names, because a backup's name often contains the date. Errors are ignored: a file that belongs
// to another user must not prevent a backup.
func removeAbandonedPartials(path string) {
	entries, _ := os.ReadDir(filepath.Dir(path))
	for _, entry := range entries {
		match := partialName.FindStringSubmatch(entry.Name())
		if match == nil || !entry.Type().IsRegular() {
			continue
		}
		partial := filepath.Join(filepath.Dir(path), entry.Name())
		own := match[1] == filepath.Base(path)
		// If the partial file is for a different path, remove it only if it is idle and starts like a backup. It may belong
		// to another program, or to a release that takes no lock.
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
