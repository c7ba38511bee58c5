//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/osfile"
)

// linksMax limits how many symbolic links OwnerOf follows, because links may form a loop.
const linksMax = 40

// OwnerOf returns the owner of a directory, or of its nearest existing parent. If the path leads through a link that
// root did not make, it returns the owner of that link: otherwise a link to /etc would make root write there.
func OwnerOf(dir string) Owner {
	path, err := filepath.Abs(dir)
	if err != nil || os.Geteuid() != 0 {
		return Owner{} // Without a working directory, nothing can be written at a relative path.
	}
	var o Owner
	for parts, links := prefixes(path), 0; len(parts) > 0 && links < linksMax; {
		info, err := os.Lstat(parts[0])
		if err != nil || !info.IsDir() && info.Mode()&fs.ModeSymlink == 0 {
			break
		}
		stat := info.Sys().(*syscall.Stat_t)
		o = Owner{user: int(stat.Uid), group: int(stat.Gid), path: parts[0], byLink: !info.IsDir()}
		if info.IsDir() {
			parts = parts[1:]
			continue
		}
		target, err := os.Readlink(o.path)
		if err != nil || o.Other() {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(o.path), target)
		}
		path = filepath.Join(target, strings.TrimPrefix(path, o.path))
		parts, links = prefixes(path), links+1
	}
	return o
}

// prefixes returns the parents of a path, outermost first, and then the path.
func prefixes(path string) []string {
	parts := []string{filepath.Clean(path)}
	for filepath.Dir(parts[0]) != parts[0] {
		parts = slices.Insert(parts, 0, filepath.Dir(parts[0]))
	}
	return parts
}

// Run calls write with the owner's user id. New files then belong to the owner even after a crash, and a link cannot
// lead to a file that the owner could not change anyway. inputs are the paths that write reads. If only root can read
// one of them, or only root can reach the directory, Run is like RunAsRoot.
func (o Owner) Run(write func() error, inputs ...string) error {
	if !o.Other() {
		return write()
	}
	needsRoot := false
	switched, err := o.asUser(func() error {
		needsRoot = !o.byLink && (o.barredFrom(o.reachedAs()) || slices.ContainsFunc(inputs, o.barredFrom))
		return nil
	})
	switch {
	case err != nil:
		return err
	case !switched: // The process may not change its ids, as in a restricted container.
		return write()
	case needsRoot:
		return o.RunAsRoot(write)
	}
	// First transfer any root-owned files that an earlier version has left, because the owner could not open them.
	if err := o.giveData(ownNames); err != nil {
		return err
	}
	if switched, err = o.asUser(write); !switched && err == nil {
		return fmt.Errorf("cannot act as user %d, who owns %s", o.user, o.path)
	}
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; the command acted as user %d, who owns %s", err, o.user, o.path)
	}
	return err
}

// reachedAs returns the path by which the command reaches the owner's directory. A relative path does not need the
// permission to enter the parents of the working directory.
func (o Owner) reachedAs() string {
	if o.data != "" {
		return string(o.data)
	}
	return o.path
}

// barredFrom reports whether the permissions of another user's file keep the owner from reading path. The owner's own
// files do not count, or the owner could force root to write with full privileges.
func (o Owner) barredFrom(path string) bool {
	if path == "" {
		return false
	}
	parts := prefixes(path)
	for i, part := range parts {
		mode := uint32(unix.X_OK)
		if i == len(parts)-1 {
			mode = unix.R_OK
		}
		if errors.Is(unix.Faccessat(unix.AT_FDCWD, part, mode, unix.AT_EACCESS), fs.ErrPermission) {
			info, err := os.Lstat(part)
			return err != nil || int(info.Sys().(*syscall.Stat_t).Uid) != o.user
		}
	}
	return false
}

// asUser calls f with the owner's effective ids. It does not call f if the process may not change its ids.
func (o Owner) asUser(f func() error) (switched bool, err error) {
	group := os.Getegid()
	groups, err := os.Getgroups()
	if err != nil {
		return false, err
	}
	if syscall.Setgroups([]int{o.group}) != nil {
		return false, nil
	}
	if switched = syscall.Setegid(o.group) == nil && syscall.Seteuid(o.user) == nil; switched {
		err = f()
	}
	if back := errors.Join(syscall.Seteuid(0), syscall.Setegid(group), syscall.Setgroups(groups)); back != nil {
		err = errors.Join(err, fmt.Errorf("cannot act as root again: %w", back))
	}
	return switched, err
}

// RunAsRoot calls write as root, and then changes the ownership of the data directory's new files to o. It refuses a data
// directory that contains a link which root did not create.
func (o Owner) RunAsRoot(write func() error) error {
	switch {
	case o.byLink && o.Other():
		return o.linkError(o.path)
	case !o.Other() || o.data == "":
		return write()
	}
	before, err := o.checkLinks()
	if err != nil {
		return err
	}
	var missing []string
	for _, dir := range prefixes(string(o.data)) {
		if found, err := exists(dir); !found && err == nil {
			missing = append(missing, dir)
		}
	}
	writeErr := write()
	entries, err := os.ReadDir(string(o.data))
	err = osfile.IgnoreMissing(err)
	names := slices.Clone(ownNames)
	for _, entry := range entries {
		if !slices.Contains(before, entry.Name()) {
			names = append(names, entry.Name())
		}
	}
	// Change the ownership of the parent directories last, so that the owner cannot modify the tree while root walks it.
	err = errors.Join(err, o.giveData(names))
	for _, dir := range slices.Backward(missing) {
		err = errors.Join(err, osfile.IgnoreMissing(o.Give(dir)))
	}
	return errors.Join(writeErr, err)
}

func (o Owner) linkError(path string) error {
	return fmt.Errorf("%w: %s is a link that root did not make, so root does not write there; remove the link, or run "+
		"the command as user %d", fs.ErrPermission, path, o.user)
}

// checkLinks returns an error if the data directory contains a link of another user. Otherwise it returns the names of
// the subdirectories and of root's files. Any other name that later belongs to root was created or replaced by root.
func (o Owner) checkLinks() (names []string, err error) {
	err = fs.WalkDir(os.DirFS(string(o.data)), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return osfile.IgnoreMissing(err)
		}
		info, err := entry.Info()
		if err != nil {
			return osfile.IgnoreMissing(err)
		}
		stat := info.Sys().(*syscall.Stat_t)
		if path == entry.Name() && (stat.Uid == 0 || info.IsDir()) {
			names = append(names, path)
		}
		if info.Mode()&fs.ModeSymlink != 0 && stat.Uid != 0 || info.Mode().IsRegular() && stat.Nlink > 1 && int(stat.Uid) != o.user {
			return o.linkError(o.data.Path(path))
		}
		return nil
	})
	return names, err
}

// giveData changes the ownership of root's files to o's user and group. It covers the named entries of the data
// directory, recursively.
func (o Owner) giveData(names []string) error {
	if o.data == "" || o.byLink {
		return nil
	}
	root, err := os.OpenRoot(string(o.data))
	if err != nil {
		return osfile.IgnoreMissing(err)
	}
	defer root.Close() //nolint:errcheck // Nothing was written through it.
	return fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == "." || !entry.IsDir() && !entry.Type().IsRegular() {
			return osfile.IgnoreMissing(err)
		}
		if first, _, _ := strings.Cut(path, "/"); !slices.Contains(names, first) || entry.Name() == storefile.LostAndFoundName {
			if entry.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		return osfile.IgnoreMissing(o.giveOpened(root.OpenFile(path, openForChown, 0)))
	})
}

const openForChown = os.O_RDONLY | syscall.O_NOFOLLOW | syscall.O_NONBLOCK

// Give changes the ownership of a file or directory that root has just created to o's user and group.
func (o Owner) Give(path string) error {
	if !o.Other() {
		return nil
	}
	return o.giveOpened(os.OpenFile(path, openForChown, 0))
}

// giveOpened changes the ownership of an open, root-owned file to o, and closes it. Using one descriptor keeps the file
// from being replaced between the check and the change. It skips a file with several hard links, because another link
// could be /etc/shadow.
func (o Owner) giveOpened(file *os.File, err error) error {
	if err != nil {
		return err
	}
	defer file.Close() //nolint:errcheck // The file was opened for reading.
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if stat := info.Sys().(*syscall.Stat_t); stat.Uid != 0 || !info.IsDir() && (!info.Mode().IsRegular() || stat.Nlink > 1) {
		return nil
	}
	if err := file.Chown(o.user, o.group); err != nil {
		return fmt.Errorf("cannot give a file to user %d, who owns %s: %w", o.user, o.path, err)
	}
	return nil
}
