package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

const (
	// rowsFolder is the only entry that a server creates in TablesName, so its name marks it as ours. The parent may be a
	// mount point or a link to another disk. The name must not look like that of a temporary file, which cleanup jobs delete.
	rowsFolder = "oarlock-rows"
	// formerRowsFolder is the name that releases up to 0.9.0 use.
	formerRowsFolder = "oarlock-rows.tmp"
)

// CreateRows creates an empty directory for the rows of tables, and returns its path.
func (d Dir) CreateRows() (string, error) {
	path := filepath.Join(d.Path(TablesName), rowsFolder)
	return path, errors.Join(d.RemoveRows(), os.MkdirAll(path, 0o700))
}

// RemoveRows deletes the directory of CreateRows, and the one that a crash of an earlier release has left.
func (d Dir) RemoveRows() error {
	for _, name := range []string{rowsFolder, formerRowsFolder} {
		path := filepath.Join(d.Path(TablesName), name)
		if _, err := os.Lstat(path); err != nil {
			continue // TablesName may be the application's own file, which the server cannot enter.
		}
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("cannot delete the working space of the tables, which has no data of its own: %w", err)
		}
	}
	return nil
}
