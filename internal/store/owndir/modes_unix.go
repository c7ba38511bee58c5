//go:build unix

package owndir

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/oarlock/oarlock/internal/text/shell"
)

const (
	groupOrWorldWrite fs.FileMode = 0o022
	worldWrite        fs.FileMode = 0o002
	dirMode           fs.FileMode = 0o700
	fileMode          fs.FileMode = 0o600
	// inProgressMode is the directory's mode while MakePrivate checks its contents. The group cannot enter the
	// directory, but its write bit stays set, so the next start repeats the check after an error or a crash.
	inProgressMode fs.FileMode = 0o720
)

// MakePrivate makes a group-writable directory private: it removes all group and other permissions from the directory
// and its contents. This is needed on Kubernetes, where the kubelet grants a pod's fsGroup write access each time it
// mounts a volume. MakePrivate reports whether it changed anything.
//
// MakePrivate returns an error that matches fs.ErrPermission if chmod cannot make the directory safe: that is, if the
// directory is world-writable, is owned by a different user, or contains a link or another user's file.
func MakePrivate(dir string) (changed bool, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return false, err
	}
	defer func() {
		if closed := root.Close(); err == nil {
			err = closed
		}
	}()
	info, err := root.Stat(".")
	if err != nil || info.Mode()&groupOrWorldWrite == 0 {
		return false, err
	}
	self := os.Geteuid()
	switch owner := ownerOf(info); {
	case info.Mode()&worldWrite != 0:
		return false, newUnsafeDirError("%s has mode %#o: every user can write to it, and may have changed it "+
			"(check that nobody changed its files, then run chmod -R go-rwx %s)", dir, info.Mode().Perm(), shell.Word(dir))
	case owner != self && self != 0:
		return false, newUnsafeDirError("%s has mode %#o and belongs to user %d, but this process runs as user %d: "+
			"run it as user %d, or run chown -R %d %s", dir, info.Mode().Perm(), owner, self, owner, self, shell.Word(dir))
	}
	// The walk makes each directory private before listing its contents, so no other user can add a file that the walk would miss.
	err = fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return makeEntryPrivate(root, path, entry, ownerOf(info))
	})
	if err != nil {
		return true, err
	}
	if err := root.Chmod(".", dirMode); err != nil {
		return true, err
	}
	if info, err = root.Stat("."); err == nil && info.Mode()&groupOrWorldWrite != 0 {
		err = newUnsafeDirError("%s still has mode %#o after chmod: correct the mount options of its file system, or use a "+
			"different file system", dir, info.Mode().Perm())
	}
	return true, err
}

// unsafeDirError is the error for a directory that another user could have modified. It matches fs.ErrPermission, so
// that a caller can distinguish it from a temporary failure.
type unsafeDirError struct{ text string }

func (r *unsafeDirError) Error() string { return r.text }

func (r *unsafeDirError) Unwrap() error { return fs.ErrPermission }

func newUnsafeDirError(format string, args ...any) error {
	return &unsafeDirError{text: fmt.Sprintf(format, args...)}
}

// makeEntryPrivate checks the type and owner of one file or directory, and removes its group and other permissions.
func makeEntryPrivate(root *os.Root, path string, entry fs.DirEntry, owner int) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	place := root.Name() + string(os.PathSeparator) + path
	mode := fileMode
	switch {
	case path == ".":
		mode = inProgressMode
	case info.IsDir():
		mode = dirMode
	case !info.Mode().IsRegular():
		return newUnsafeDirError("%s is not a regular file (%s), and other users could write to its directory: find out who "+
			"created it, and remove it", place, info.Mode())
	}
	switch its := ownerOf(info); its {
	case owner, os.Geteuid():
		return root.Chmod(path, mode)
	// A file that belongs to root is accepted: root could modify the store anyway, and only root can change the file's
	// mode.
	case 0:
		return nil
	default:
		return newUnsafeDirError("%s belongs to user %d, not to the store's owner (user %d), and other users could write to its directory: "+
			"find out who created the file, and remove it", place, its, owner)
	}
}

// ownerOf returns the user who owns a file.
func ownerOf(info fs.FileInfo) int {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(stat.Uid)
	}
	return -1
}
