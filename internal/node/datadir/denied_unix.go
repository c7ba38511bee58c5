//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/text/shell"
)

// deniedError is a permission error, together with the owner and the mode that have caused it.
type deniedError struct {
	err         error
	explanation string
}

func (e *deniedError) Error() string { return e.err.Error() + "; " + e.explanation }

func (e *deniedError) Unwrap() error { return e.err }

// ExplainDenial adds an owner, a mode and the way out to a permission error on the directory, on its contents or on a
// parent. It returns any other error unchanged, and also one that it has explained before.
func (d Dir) ExplainDenial(err error) error {
	denied, found := deniedPath(err)
	if _, explained := errors.AsType[*deniedError](err); explained || !found {
		return err
	}
	dir, absErr := filepath.Abs(d.located())
	if absErr != nil {
		return err
	}
	obstacle, info := obstacleOf(dir, denied)
	if info == nil {
		return err
	}
	owner, self := int(info.Sys().(*syscall.Stat_t).Uid), os.Geteuid()
	var advice string
	switch {
	case !contains(dir, obstacle): // A parent may hold the files of other programs, so never advise changing all of it.
		advice = fmt.Sprintf("create %s for that user, and let it enter the parent directories", dir)
	case owner != self:
		advice = fmt.Sprintf("run chown -R %d %s", self, shell.Word(dir))
	default:
		advice = "run chmod -R u+rwX " + shell.Word(dir)
	}
	return &deniedError{err, fmt.Sprintf("%s has mode %#o and belongs to user %d, and this process runs as user %d: %s",
		obstacle, info.Mode().Perm(), owner, self, advice)}
}

// deniedPath returns the path that a permission error names.
func deniedPath(err error) (path string, found bool) {
	if e, ok := errors.AsType[*fs.PathError](err); ok && errors.Is(e, fs.ErrPermission) {
		return e.Path, true
	}
	if e, ok := errors.AsType[*os.LinkError](err); ok && errors.Is(e, fs.ErrPermission) {
		return filepath.Dir(e.New), true // A rename needs only the permissions of the directory.
	}
	return "", false
}

// obstacleOf returns the file or directory whose permissions have denied a path. info is nil if that has nothing to do with dir.
func obstacleOf(dir, denied string) (path string, info fs.FileInfo) {
	absolute, err := filepath.Abs(denied)
	switch {
	case err == nil && (contains(dir, absolute) || contains(absolute, dir)):
		return nearestVisible(absolute)
	case filepath.IsAbs(denied):
		return "", nil
	default: // The path is relative to an open directory, which the error does not name.
		return firstUnusable(dir, filepath.Base(denied))
	}
}

// firstUnusable returns the first directory in dir, or file with the given name, that this process cannot both read and write.
func firstUnusable(dir, name string) (found string, info fs.FileInfo) {
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error { // The function returns no failure.
		if err != nil || entry.Name() == storefile.LostAndFoundName {
			return fs.SkipDir
		}
		mode := uint32(unix.R_OK | unix.W_OK)
		if entry.IsDir() {
			mode |= unix.X_OK
		} else if entry.Name() != name {
			return nil
		}
		if errors.Is(unix.Faccessat(unix.AT_FDCWD, path, mode, unix.AT_EACCESS), fs.ErrPermission) {
			found, info = nearestVisible(path)
			return fs.SkipAll
		}
		return nil
	})
	return found, info
}

// nearestVisible returns the path itself, or else the directory that hides it or in which it could not be created.
func nearestVisible(path string) (string, fs.FileInfo) {
	for {
		info, err := os.Stat(path)
		if err == nil || path == filepath.Dir(path) {
			return path, info
		}
		path = filepath.Dir(path)
	}
}

// contains reports whether path is dir, or lies below it. Both are absolute.
func contains(dir, path string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}
