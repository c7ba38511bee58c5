package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// rowsFolder is the only entry that a server creates or deletes in TablesName, so its name marks it as ours. The parent may
// be a mount point or a link to another disk.
const rowsFolder = "oarlock-rows.tmp"

func (d Dir) rows() string { return filepath.Join(d.Path(TablesName), rowsFolder) }

// CreateRows creates an empty directory for the rows of tables, and returns its path.
func (d Dir) CreateRows() (string, error) {
	return d.rows(), errors.Join(d.RemoveRows(), os.MkdirAll(d.rows(), 0o700))
}

// RemoveRows deletes the directory of CreateRows, if there is one.
func (d Dir) RemoveRows() error {
	if _, err := os.Lstat(d.rows()); err != nil {
		return nil //nolint:nilerr // TablesName may be the application's own file, which the server cannot enter.
	}
	if err := os.RemoveAll(d.rows()); err != nil {
		return fmt.Errorf("cannot delete the working space of the tables, which has no data of its own: %w", err)
	}
	return nil
}
