//go:build unix

package owndir

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

const (
	othersWrite fs.FileMode = 0o022
	allWrite    fs.FileMode = 0o002
	dirMode     fs.FileMode = 0o700
	fileMode    fs.FileMode = 0o600
	// halfMode is the directory's until everything in it has been looked at. The group cannot use it, for want of the
	// right to enter, and whoever starts after a refusal or a crash sees that the walk has to be done again.
	halfMode fs.FileMode = 0o720
)

// TakeBack makes a group-writable directory private: it removes all group and other permissions from the directory and
// its contents. This is needed on Kubernetes, where the kubelet grants a pod's fsGroup write access each time it mounts
// a volume. TakeBack reports whether it changed anything.
//
// TakeBack returns an error that matches fs.ErrPermission if chmod cannot make the directory safe: that is, if the
// directory is world-writable, is owned by a different user, or contains a link or another user's file.
func TakeBack(dir string) (changed bool, err error) {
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
	if err != nil || info.Mode()&othersWrite == 0 {
		return false, err
	}
	self := os.Geteuid()
	switch owner := ownerOf(info); {
	case info.Mode()&allWrite != 0:
		return false, refuse("%s has mode %#o: every user can write to it, and may have changed it "+
			"(check that nobody changed its files, then run chmod -R go-rwx %s)", dir, info.Mode().Perm(), dir)
	case owner != self && self != 0:
		return false, refuse("%s has mode %#o and belongs to user %d, but this process runs as user %d: "+
			"run it as user %d, or run chown -R %d %s", dir, info.Mode().Perm(), owner, self, owner, self, dir)
	}
	// The directory comes first, and each one in it before what it holds: nobody can add anything behind the walk.
	err = fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return takeBack(root, path, entry, ownerOf(info))
	})
	if err != nil {
		return true, err
	}
	if err := root.Chmod(".", dirMode); err != nil {
		return true, err
	}
	if info, err = root.Stat("."); err == nil && info.Mode()&othersWrite != 0 {
		err = refuse("%s still has mode %#o after chmod: correct the mount options of its file system, or use a "+
			"different file system", dir, info.Mode().Perm())
	}
	return true, err
}

// refusal is the error for a directory that another user could have changed. It matches fs.ErrPermission, so that a
// caller can tell it from a failure that passes by itself.
type refusal struct{ text string }

func (r *refusal) Error() string { return r.text }

func (r *refusal) Unwrap() error { return fs.ErrPermission }

func refuse(format string, args ...any) error { return &refusal{text: fmt.Sprintf(format, args...)} }

// takeBack does it for one file or directory.
func takeBack(root *os.Root, path string, entry fs.DirEntry, owner int) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	place := root.Name() + string(os.PathSeparator) + path
	mode := fileMode
	switch {
	case path == ".":
		mode = halfMode
	case info.IsDir():
		mode = dirMode
	case !info.Mode().IsRegular():
		return refuse("%s is not a regular file (%s), and other users could write to its directory: find out who "+
			"created it, and remove it", place, info.Mode())
	}
	switch its := ownerOf(info); its {
	case owner, os.Geteuid():
		return root.Chmod(path, mode)
	case 0: // root could change it anyway, and nobody else can take it back
		return nil
	default:
		return refuse("%s belongs to user %d, not to the store's owner (user %d), and other users could write to its directory: "+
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
