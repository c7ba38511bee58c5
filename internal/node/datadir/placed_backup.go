package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/system/osfile"
)

// PlacedBackupName is the name under which an operator puts a backup into an empty directory, to have it restored.
const PlacedBackupName = "restore.backup"

// DoneSuffix follows PlacedBackupName once a server has dealt with the file.
const DoneSuffix = ".done"

// PlacedBackup returns the path of the file PlacedBackupName.
func (d Dir) PlacedBackup() string { return d.Path(PlacedBackupName) }

// HasPlacedBackup reports whether anything has that path, even a broken link.
func (d Dir) HasPlacedBackup() (bool, error) { return exists(d.PlacedBackup()) }

// PossibleBackups returns the regular files in the directory itself that may be opened to see whether they are backups.
// Closing a file ends all POSIX locks that the process has on it, such as those of an application's SQLite database. So
// it omits open files, and, where the system does not list those, all files without "backup" in their names.
func (d Dir) PossibleBackups() (paths []string, err error) {
	entries, err := os.ReadDir(d.located())
	if len(entries) == 0 {
		return nil, osfile.IgnoreMissing(err)
	}
	open, known := openFiles()
	for _, entry := range entries {
		info, err := os.Stat(d.Path(entry.Name()))
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		isOpen := slices.ContainsFunc(open, func(other os.FileInfo) bool { return os.SameFile(info, other) })
		isSafeToOpen := !isOpen
		if !known {
			isSafeToOpen = strings.Contains(entry.Name(), "backup")
		}
		if isSafeToOpen {
			paths = append(paths, d.Path(entry.Name()))
		}
	}
	return paths, err
}

// openFiles returns the files that this process has open, if the system lists them.
func openFiles() (files []os.FileInfo, known bool) {
	const list = "/proc/self/fd"
	entries, err := os.ReadDir(list)
	for _, entry := range entries {
		if info, err := os.Stat(filepath.Join(list, entry.Name())); err == nil { // A descriptor may have been closed since.
			files = append(files, info)
		}
	}
	return files, err == nil
}

// RenamePlacedBackup durably renames the placed backup, and returns its new path. It replaces no earlier one, which may
// be the only copy of its data.
func (d Dir) RenamePlacedBackup() (string, error) {
	path := d.PlacedBackup() + DoneSuffix
	for number := 2; ; number++ {
		if taken, err := exists(path); err != nil {
			return "", err
		} else if !taken {
			break
		}
		path = fmt.Sprint(d.PlacedBackup(), DoneSuffix, ".", number)
	}
	if err := os.Rename(d.PlacedBackup(), path); err != nil {
		return "", err
	}
	return path, d.Sync()
}
