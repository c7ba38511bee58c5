// Package owndir provides exclusive access to a directory. Only one caller at a time can lock the directory, whether it
// is reached by a relative path, an absolute path, a symbolic link or a bind mount. The package also prevents other
// users from writing to the directory.
package owndir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/store/storefile"
)

// openDirs lists the directories that this process has locked. The list lets an error name the path under which a
// directory is already open. It also excludes a second opener in this process where the file lock cannot: a POSIX lock
// belongs to the whole process, and some file systems have no locks.
var openDirs struct {
	sync.Mutex
	list []*openDir
}

// openDir is an entry of openDirs.
type openDir struct {
	path string
	file *os.File // The directory stays open so that its inode number cannot be reused.
	info fs.FileInfo
}

// InUseError reports that a directory is already open.
type InUseError struct {
	Path    string // path under which this process opened the directory; empty if another process has it open
	Process int    // id of the other process, or 0 if unknown
}

// Error implements error.
func (e *InUseError) Error() string {
	switch {
	case e.Path != "":
		return "this process has it open as " + e.Path
	case e.Process != 0:
		return fmt.Sprintf("process %d has it open", e.Process)
	}
	return "another process has it open"
}

// registerDir adds dir to openDirs. The error is an *InUseError if the directory is already in the list.
func registerDir(dir string) (*openDir, error) {
	file, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	path := dir
	if absolute, err := filepath.Abs(dir); err == nil {
		path = absolute
	}
	d := &openDir{path: path, file: file, info: info}
	openDirs.Lock()
	defer openDirs.Unlock()
	for _, other := range openDirs.list {
		if os.SameFile(other.info, info) {
			return nil, errors.Join(&InUseError{Path: other.path}, file.Close())
		}
	}
	openDirs.list = append(openDirs.list, d)
	return d, nil
}

func (d *openDir) unregister() error {
	openDirs.Lock()
	defer openDirs.Unlock()
	openDirs.list = slices.DeleteFunc(openDirs.list, func(other *openDir) bool { return other == d })
	return d.file.Close()
}

// Lock is an exclusive lock on a directory, effective both within this process and across processes. The lock stays in
// force when this process opens and closes the lock file, for example to copy the directory (design/storage.md#locks).
type Lock struct {
	dir    *openDir
	unlock func() error // releases the lock on the lock file
	once   sync.Once
}

// Acquire locks a directory. The error is an *InUseError if the directory is already locked. Acquire fails on a file
// system that has no locks.
func Acquire(dir string) (*Lock, error) { return acquire(dir, false) }

// AcquireIfSupported is like Acquire, but on a file system that has no locks it succeeds and excludes only other
// callers in this process. Snapshots may be stored on such a file system, because the log's lock excludes other
// servers.
func AcquireIfSupported(dir string) (*Lock, error) { return acquire(dir, true) }

func acquire(dir string, allowUnsupported bool) (*Lock, error) {
	d, err := registerDir(dir)
	if err != nil {
		return nil, err
	}
	unlock, err := lockFile(filepath.Join(dir, storefile.LockName))
	if allowUnsupported && isLockingUnsupported(err) {
		unlock, err = func() error { return nil }, nil
	}
	if err != nil {
		return nil, errors.Join(err, d.unregister())
	}
	return &Lock{dir: d, unlock: unlock}, nil
}

// Close unlocks the directory. It leaves the lock file in place, because removing it would allow two processes to lock
// different files with the same name. A second Close does nothing.
func (l *Lock) Close() (err error) {
	l.once.Do(func() { err = errors.Join(l.unlock(), l.dir.unregister()) })
	return err
}
