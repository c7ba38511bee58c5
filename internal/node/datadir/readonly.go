package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/persistentlog"
)

// Lock prevents a server from starting on the directory until the returned locks are closed. It creates no file. The
// caller must close the locks even if there is an error. The error matches persistentlog.ErrInUse if a server is running.
func (d Dir) Lock() (locks []io.Closer, err error) {
	for _, dir := range []string{d.Log(), d.Snapshots()} {
		if _, err := os.Lstat(filepath.Join(dir, storefile.LockName)); errors.Is(err, fs.ErrNotExist) {
			continue // No server has opened this directory, and locking it would create the lock file.
		}
		lock, err := persistentlog.LockDir(dir)
		if errno.Is(err, syscall.EROFS) {
			continue // No server can run on a read-only file system.
		}
		if err != nil {
			return locks, err
		}
		locks = append(locks, lock)
	}
	return locks, nil
}

// CopyLog copies the log into another directory. It leaves out files without data, such as the disk reserve.
func (d Dir) CopyLog(to Dir) error {
	from := d.Log()
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		inside, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		name, target := entry.Name(), filepath.Join(to.Log(), inside)
		switch {
		case entry.IsDir():
			err = os.MkdirAll(target, 0o700)
		case !entry.Type().IsRegular(), storefile.Disposable(name):
		default:
			err = copyFile(path, target)
		}
		return err
	})
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close() //nolint:errcheck // The file was only read.
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	if err = errors.Join(err, target.Close()); err != nil {
		return fmt.Errorf("cannot make a temporary copy of the log: %w", err)
	}
	return nil
}

// ReadOnlySnapshots returns the snapshot directory as a file system that refuses all changes. It hides unfinished
// snapshots, because persistentlog.OpenFiles would try to remove them.
func (d Dir) ReadOnlySnapshots() persistentlog.FS { return readOnlyFS(d.Snapshots()) }

const snapshotSuffix, recordSuffix = ".snapshot", ".record"

type readOnlyFS string

var errReadOnly = errors.New("the files of a stopped server are read-only")

func (d readOnlyFS) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(filepath.Join(string(d), dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		if entry.IsDir() || strings.HasSuffix(entry.Name(), snapshotSuffix) || strings.HasSuffix(entry.Name(), recordSuffix) {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

func (d readOnlyFS) Open(name string, write bool) (persistentlog.File, error) {
	if write {
		return nil, errReadOnly
	}
	file, err := os.Open(filepath.Join(string(d), name))
	if err != nil {
		return nil, err
	}
	return readOnlyFile{file}, nil
}

func (readOnlyFS) Mkdir(string) error                        { return errReadOnly }
func (readOnlyFS) Create(string) (persistentlog.File, error) { return nil, errReadOnly }
func (readOnlyFS) Rename(string, string) error               { return errReadOnly }
func (readOnlyFS) Remove(string) error                       { return errReadOnly }
func (readOnlyFS) SyncDir(string) error                      { return errReadOnly }
func (readOnlyFS) Close() error                              { return nil }

type readOnlyFile struct{ *os.File }

func (f readOnlyFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
