package datadir

import (
	"fmt"
	"os"
)

// PlacedBackupName is the name under which an operator puts a backup into an empty directory, to have it restored.
const PlacedBackupName = "restore.backup"

// PlacedBackup returns the path of the file PlacedBackupName.
func (d Dir) PlacedBackup() string { return d.Path(PlacedBackupName) }

// HasPlacedBackup reports whether anything has that path, even a broken link.
func (d Dir) HasPlacedBackup() (bool, error) { return exists(d.PlacedBackup()) }

// RenamePlacedBackup durably renames the placed backup, and returns its new path. It replaces no earlier one, which may
// be the only copy of its data.
func (d Dir) RenamePlacedBackup() (string, error) {
	path := d.PlacedBackup() + ".done"
	for number := 2; ; number++ {
		if taken, err := exists(path); err != nil {
			return "", err
		} else if !taken {
			break
		}
		path = fmt.Sprint(d.PlacedBackup(), ".done.", number)
	}
	if err := os.Rename(d.PlacedBackup(), path); err != nil {
		return "", err
	}
	return path, d.Sync()
}
