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

	"github.com/oarlock/oarlock/internal/storefile"
)

// LockName is the name of the lock file that excludes other processes from the directory.
const LockName = storefile.LockName

// held are the directories that this process has open. The lock of a file does not do: on Unix it belongs to the
// process, so that a second opener in the same process gets it too, and the first one loses it when the second one
// closes the file.
var held struct {
	sync.Mutex
	dirs []*Hold
}

// Hold is an in-process lock on a directory. It does not exclude other processes.
type Hold struct {
	path string
	dir  *os.File // open, so that the directory's number is not given to another one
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

// Take locks a directory within this process. The error is an *InUseError if this process already holds the directory.
// Take accesses no file in the directory, because opening and closing the lock file would release any file lock that
// this process holds on it.
func Take(dir string) (*Hold, error) {
	file, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	path := dir
	if whole, err := filepath.Abs(dir); err == nil {
		path = whole
	}
	h := &Hold{path: path, dir: file, info: info}
	held.Lock()
	defer held.Unlock()
	for _, other := range held.dirs {
		if os.SameFile(other.info, info) {
			return nil, errors.Join(&InUseError{Path: other.path}, file.Close())
		}
	}
	held.dirs = append(held.dirs, h)
	return h, nil
}

// Close releases the in-process lock.
func (h *Hold) Close() error {
	held.Lock()
	defer held.Unlock()
	at := slices.Index(held.dirs, h)
	if at < 0 {
		return fs.ErrClosed
	}
	held.dirs = slices.Delete(held.dirs, at, at+1)
	return h.dir.Close()
}

// Lock is an exclusive lock on a directory, effective both within this process and across processes.
type Lock struct {
	hold *Hold
	file *os.File
	once sync.Once
}

// Acquire locks a directory. The error is an *InUseError if the directory is already locked.
func Acquire(dir string) (*Lock, error) {
	hold, err := Take(dir)
	if err != nil {
		return nil, err
	}
	file, err := lockFile(filepath.Join(dir, LockName))
	if err != nil {
		return nil, errors.Join(err, hold.Close())
	}
	return &Lock{hold: hold, file: file}, nil
}

// Close unlocks the directory. It leaves the lock file in place, because removing it would allow two processes to lock
// different files with the same name. A second Close does nothing.
func (l *Lock) Close() (err error) {
	l.once.Do(func() { err = errors.Join(l.file.Close(), l.hold.Close()) })
	return err
}
