package storetest

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// ShareWithGroup grants full group permissions on a directory and its contents, as the kubelet does for a pod's
// fsGroup.
func ShareWithGroup(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return os.Chmod(path, 0o770|fs.ModeSetgid)
		}
		return os.Chmod(path, 0o660)
	})
}

// CheckPrivate returns an error for the first file under dir that has group or other permissions.
func CheckPrivate(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			err = fmt.Errorf("%s has mode %v, want owner-only permissions", path, info.Mode())
		}
		return err
	})
}
