//go:build unix

package owndir_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/owndir"
	"github.com/oarlock/oarlock/internal/store/storetest"
)

// groupWritableDir creates a directory with a subdirectory and a file, all of them group-writable.
func groupWritableDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "log")
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "pebble"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "pebble", "000001.log"), nil, 0o600))
	require.NoError(t, storetest.ShareWithGroup(dir))
	return dir
}

func TestGroupWritableDirectoryIsMadePrivate(t *testing.T) {
	dir := groupWritableDir(t)
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, link))
	changed, err := owndir.MakePrivate(link)
	require.NoError(t, err)
	require.True(t, changed)
	require.NoError(t, storetest.CheckPrivate(dir))
	changed, err = owndir.MakePrivate(dir)
	require.NoError(t, err)
	require.False(t, changed)
}

// An operator may grant read permission on purpose, for example to a backup program.
func TestWorldReadableDirectoryIsLeftUnchanged(t *testing.T) {
	dir := groupWritableDir(t)
	require.NoError(t, os.Chmod(dir, 0o755))
	changed, err := owndir.MakePrivate(dir)
	require.NoError(t, err)
	require.False(t, changed)
	info, err := os.Stat(dir)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o755), info.Mode().Perm())
}

func TestDirectoryIsRefusedIfChmodCannotMakeItSafe(t *testing.T) {
	for _, c := range []struct {
		name   string
		root   bool // Only root can set up this case.
		damage func(dir string) error
		says   string
	}{
		{"all can write", false, func(dir string) error { return os.Chmod(dir, 0o777) }, "every user can write to it"},
		{"a link among the files", false, func(dir string) error {
			return os.Symlink("/etc/passwd", filepath.Join(dir, "LOCK"))
		}, "LOCK is not a regular file"},
		{"a file of another user", true, func(dir string) error {
			return os.Chown(filepath.Join(dir, "pebble", "000001.log"), 12345, -1)
		}, "000001.log belongs to user 12345"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.root && os.Geteuid() != 0 {
				t.Skip("only root can give files away")
			}
			dir := groupWritableDir(t)
			require.NoError(t, c.damage(dir))
			for range 2 { // A second start must report the same problem again.
				_, err := owndir.MakePrivate(dir)
				require.ErrorContains(t, err, c.says)
			}
		})
	}
}
