package owndir_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog/internal/owndir"
	"github.com/oarlock/oarlock/persistentlog/internal/storetest"
)

// busy requires that a directory is refused, and returns who is said to have it.
func busy(t *testing.T, dir string) *owndir.InUseError {
	t.Helper()
	_, err := owndir.Acquire(dir)
	var inUse *owndir.InUseError
	require.ErrorAs(t, err, &inUse, "%s", dir)
	return inUse
}

// The lock of a file on Unix ends when its process closes any descriptor of that file. A refused opener in the same
// process must not end it: the second process, which is this test again, has to be refused afterwards.
func TestDirectoryHasOneOpenerWhateverPathNamesIt(t *testing.T) {
	if dir := os.Getenv("OWNDIR_TEST_SECOND"); dir != "" {
		if who := busy(t, dir); runtime.GOOS == "linux" {
			require.Equal(t, os.Getppid(), who.Process)
		}
		return
	}
	dir := filepath.Join(t.TempDir(), "store")
	require.NoError(t, os.Mkdir(dir, 0o700))
	lock, err := owndir.Acquire(dir)
	require.NoError(t, err)
	names, err := storetest.OtherNames(dir, t.TempDir())
	require.NoError(t, err)
	for _, name := range append(names, dir) {
		require.Equal(t, dir, busy(t, name).Path)
	}
	second := exec.Command(os.Args[0], "-test.run=^TestDirectoryHasOneOpenerWhateverPathNamesIt$")
	second.Env = append(os.Environ(), "OWNDIR_TEST_SECOND="+dir)
	out, err := second.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NoError(t, lock.Close())
	require.NoError(t, lock.Close(), "a second Close does nothing")
	for _, name := range names {
		lock, err := owndir.Acquire(name)
		require.NoError(t, err, "a directory that was given back is free")
		require.NoError(t, lock.Close())
	}
}

// A directory that was removed and made anew is another one, also if the file system gives it the same number.
func TestDirectoryInThePlaceOfARemovedOneIsAnotherOne(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("a directory that is open cannot be removed")
	}
	dir := filepath.Join(t.TempDir(), "store")
	for range 3 {
		require.NoError(t, os.Mkdir(dir, 0o700))
		lock, err := owndir.Acquire(dir)
		require.NoError(t, err)
		defer func() { require.NoError(t, lock.Close()) }()
		require.NoError(t, os.RemoveAll(dir))
	}
}
