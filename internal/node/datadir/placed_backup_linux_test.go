package datadir

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Reading a database of the application would end its locks, and opening a pipe would block.
func TestPossibleBackupsOmitsOpenFilesAndPipes(t *testing.T) {
	d := Dir(t.TempDir())
	require.NoError(t, os.WriteFile(d.Path("monday"), nil, 0o600))
	require.NoError(t, syscall.Mkfifo(d.Path("pipe"), 0o600))
	database, err := os.Create(d.Path("backup.db"))
	require.NoError(t, err)
	defer database.Close()
	paths, err := d.PossibleBackups()
	require.NoError(t, err)
	require.Equal(t, []string{d.Path("monday")}, paths)
}
