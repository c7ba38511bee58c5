//go:build unix

package storedir

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
)

// interruptedFS fails two out of three calls with EINTR, in the methods that Pebble implements without package os.
type interruptedFS struct {
	vfs.FS
	calls int
}

func (f *interruptedFS) nextError() error {
	f.calls++
	if f.calls%3 != 0 {
		return syscall.EINTR
	}
	return nil
}

func (f *interruptedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{}, f.nextError()
}

func (f *interruptedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	return interruptedFile{file, f}, err
}

func (f *interruptedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	return f.Create(name, category)
}

func (f *interruptedFS) ReuseForWrite(_, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.Create(name, category)
}

type interruptedFile struct {
	vfs.File
	fs *interruptedFS
}

func (f interruptedFile) Fd() uintptr                  { return vfs.InvalidFd }
func (f interruptedFile) SyncData() error              { return f.fs.nextError() }
func (f interruptedFile) SyncTo(int64) (bool, error)   { return true, f.fs.nextError() }
func (f interruptedFile) Preallocate(_, _ int64) error { return f.fs.nextError() }

func TestInterruptedCallsAreRepeatedUntilTheyComplete(t *testing.T) {
	interrupted := &interruptedFS{FS: vfs.Default}
	f, path := PrivateFS(interrupted), filepath.Join(t.TempDir(), "file")
	_, err := f.GetDiskUsage(path)
	require.NoError(t, err)
	exercise := func(file vfs.File, err error) {
		require.NoError(t, err)
		before := interrupted.calls
		require.NoError(t, file.SyncData())
		_, err = file.SyncTo(1)
		require.NoError(t, err)
		require.NoError(t, file.Preallocate(0, 1))
		require.Equal(t, before+9, interrupted.calls)
		require.NoError(t, file.Close())
	}
	exercise(f.Create(path, vfs.WriteCategoryUnspecified))
	exercise(f.OpenReadWrite(path, vfs.WriteCategoryUnspecified))
	exercise(f.ReuseForWrite(path, path, vfs.WriteCategoryUnspecified))
}

// Root can read every directory, so as root the test runs itself again and switches to another user.
func TestStoreAndSnapshotsCanBeCreatedBelowAnUnreadableDirectory(t *testing.T) {
	const variable, nobody = "STOREDIR_TEST_UNPRIVILEGED", 65534
	if os.Getenv(variable) != "" {
		if err := syscall.Setuid(nobody); err != nil {
			t.Skipf("cannot switch to another user: %v", err)
		}
	} else if os.Geteuid() == 0 {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"=1")
		output, err := child.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return
	}
	for mode, parent := range map[os.FileMode]string{0o100: "own", 0o300: "."} {
		top := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(top, "own"), 0o700))
		require.NoError(t, os.Chmod(top, mode))
		t.Cleanup(func() { os.Chmod(top, 0o700) })
		lock, err := testKind.Claim(PrivateFS(vfs.Default), filepath.Join(top, parent, "data", "log"))
		require.NoError(t, err)
		require.NoError(t, lock.Close())
		snapshots, err := persistentlog.OpenFiles(filepath.Join(top, parent, "snapshots"), persistentlog.FilesOptions{})
		require.NoError(t, err)
		require.NoError(t, snapshots.Close())
	}
}
