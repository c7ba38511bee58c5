package persistentlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"

	"github.com/oarlock/oarlock/internal/store/owndir"
)

// FS is the set of file system operations that the snapshot store (Files) needs. Tests and simulators can implement it.
// Names are relative to the snapshot directory and have the form "group" or "group/file". The methods may be called
// from any goroutine.
type FS interface {
	// Mkdir creates a directory. If the directory already exists, Mkdir does nothing. The directory is durable after
	// SyncDir(".").
	Mkdir(name string) error
	// List returns the names in a directory, in any order. The error matches fs.ErrNotExist if there is no such
	// directory.
	List(dir string) ([]string, error)
	// Create creates a file for reading and writing. It fails if the file exists.
	Create(name string) (File, error)
	// Open opens a file for reading, and also for writing if write is true. It must not follow symbolic links.
	Open(name string, write bool) (File, error)
	// Rename renames a file within its directory. The caller guarantees that the new name does not exist.
	Rename(from, to string) error
	// Remove deletes a file that is not open.
	Remove(name string) error
	// SyncDir makes a directory's entries durable.
	SyncDir(dir string) error
	// Close closes the directory. Open files stay open.
	Close() error
}

// File is an open file of an FS. It is used by one goroutine at a time.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes everything that was written durable.
	Sync() error
	// Size returns the length in bytes.
	Size() (int64, error)
}

// diskFS implements FS with a locked directory of the operating system. os.Root prevents symbolic links from leading
// outside the directory.
type diskFS struct {
	root *os.Root
	lock *owndir.Lock
}

// openDisk opens and locks a directory, and creates it durably if it is missing. The parent directory must exist.
func openDisk(dir string, logger *slog.Logger) (FS, error) {
	switch err := os.Mkdir(dir, 0o700); {
	case errors.Is(err, fs.ErrExist):
	case err != nil:
		return nil, err
	default:
		if err := syncParent(dir); err != nil {
			return nil, err
		}
	}
	// Unsafe permissions cause only a warning here, because snapshots have their own checksums and may be stored on a
	// file system that does not support chmod.
	if changed, err := owndir.MakePrivate(dir); err != nil {
		logger.Warn("persistentlog: other users can write to the snapshots", "dir", dir, "error", err)
	} else if changed {
		logger.Info("persistentlog: removed group write permission from the snapshot directory", "dir", dir)
	}
	lock, err := owndir.AcquireIfSupported(dir)
	if busy := new(owndir.InUseError); errors.As(err, &busy) {
		return nil, fmt.Errorf("%w: %w (stop that process first, or use another directory)", ErrInUse, err)
	}
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return diskFS{root, lock}, nil
}

func (d diskFS) Mkdir(name string) error {
	if err := d.root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	info, err := d.root.Lstat(name)
	if err == nil && !info.IsDir() {
		err = fmt.Errorf("%s is not a directory (%s)", name, info.Mode())
	}
	return err
}

func (d diskFS) List(dir string) (names []string, err error) {
	f, err := d.root.Open(dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return f.Readdirnames(-1)
}

func (d diskFS) Create(name string) (File, error) {
	f, err := d.root.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return &overlappedFile{File: diskFile{f}}, nil
}

func (d diskFS) Open(name string, write bool) (File, error) {
	before, err := d.root.Lstat(name)
	if err != nil {
		return nil, err
	}
	if !before.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file (%s)", name, before.Mode())
	}
	flag := os.O_RDONLY
	if write {
		flag = os.O_RDWR
	}
	f, err := d.root.OpenFile(name, flag, 0)
	if err != nil {
		return nil, err
	}
	after, err := f.Stat()
	if err == nil && !os.SameFile(before, after) {
		err = fmt.Errorf("%s was replaced while it was being opened", name)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &overlappedFile{File: diskFile{f}}, nil
}

func (d diskFS) Rename(from, to string) error { return d.root.Rename(from, to) }

func (d diskFS) Remove(name string) error { return d.root.Remove(name) }

func (d diskFS) SyncDir(dir string) error {
	f, err := d.root.Open(dir)
	if err != nil {
		return err
	}
	return syncAndClose(f)
}

func (d diskFS) Close() error { return errors.Join(d.root.Close(), d.lock.Close()) }

// syncParent makes the entry of a newly created directory durable.
func syncParent(dir string) error {
	parent := filepath.Dir(dir)
	f, err := os.Open(parent)
	if errors.Is(err, fs.ErrPermission) {
		return owndir.SyncUnreadable(parent, dir)
	}
	if err != nil {
		return err
	}
	return syncAndClose(f)
}

// syncAndClose syncs and closes a directory. It skips the sync on Windows, where directories cannot be synced and NTFS
// journals directory entries itself.
func syncAndClose(dir *os.File) error {
	var err error
	if runtime.GOOS != "windows" {
		err = dir.Sync()
	}
	return errors.Join(err, dir.Close())
}

type diskFile struct{ *os.File }

func (f diskFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
