//go:build unix

package storedir

import (
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/system/workdir"
)

// pinnedFS finds the paths from workdir.Pin after the working directory was renamed. Windows forbids such a rename.
// Locks go through LockDir.
type pinnedFS struct{ vfs.FS }

func (p pinnedFS) Unwrap() vfs.FS { return p.FS }

func (p pinnedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return workdir.Use(name, func(name string) (vfs.File, error) { return p.FS.Create(name, category) })
}

func (p pinnedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return workdir.Use(name, func(name string) (vfs.File, error) { return p.FS.Open(name, opts...) })
}

func (p pinnedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return workdir.Use(name, func(name string) (vfs.File, error) { return p.FS.OpenReadWrite(name, category, opts...) })
}

// ReuseForWrite takes two steps, because a rename that has succeeded cannot be repeated.
func (p pinnedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := p.Rename(from, to); err != nil {
		return nil, err
	}
	return p.OpenReadWrite(to, category)
}

func (p pinnedFS) Rename(from, to string) error {
	return workdir.Do(from, func(from string) error { return p.FS.Rename(from, workdir.Locate(to)) })
}

func (p pinnedFS) Link(from, to string) error {
	return workdir.Do(from, func(from string) error { return p.FS.Link(from, workdir.Locate(to)) })
}

func (p pinnedFS) MkdirAll(dir string, mode fs.FileMode) error {
	return workdir.Do(dir, func(dir string) error { return p.FS.MkdirAll(dir, mode) })
}

func (p pinnedFS) OpenDir(name string) (vfs.File, error) { return workdir.Use(name, p.FS.OpenDir) }

func (p pinnedFS) Remove(name string) error { return workdir.Do(name, p.FS.Remove) }

func (p pinnedFS) RemoveAll(name string) error { return workdir.Do(name, p.FS.RemoveAll) }

func (p pinnedFS) List(dir string) ([]string, error) { return workdir.Use(dir, p.FS.List) }

func (p pinnedFS) Stat(name string) (vfs.FileInfo, error) { return workdir.Use(name, p.FS.Stat) }

func (p pinnedFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	return workdir.Use(path, p.FS.GetDiskUsage)
}
