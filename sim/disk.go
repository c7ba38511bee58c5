package sim

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// disk is an in-memory file system that tracks which bytes are durable. It implements vfs.FS, so code that is written
// for Pebble's file systems can run on it. Only one goroutine may use it.
//
// A power cut keeps all synced data and a random subset of the rest: single sectors of a file, and single names in a
// directory. vfs.MemFS cannot be used instead, because its behavior depends on map iteration order.
type disk struct {
	root      *inode
	mutations int // number of calls that modify the disk
	readCalls int // number of calls that only read
	diskFaults
}

// inode is a file or a directory.
type inode struct {
	dir  bool
	data []byte
	// the durable contents, which differ from data only in the dirty range and in lostSectors
	synced             []byte
	dirtyFrom, dirtyTo int // the byte range that contains all unsynced writes
	// sectors dropped by a failed sync: they can be read, but no later sync makes them durable
	lostSectors     map[int]bool
	children        map[string]*inode // the current entries of a directory
	durableChildren map[string]*inode // the entries of a directory as of its last sync
}

var errNotADir = errors.New("sim: not a directory")

func newDisk() *disk {
	return &disk{root: &inode{dir: true, children: map[string]*inode{}, durableChildren: map[string]*inode{}}}
}

// files returns the sorted paths of all files on the disk.
func (d *disk) files() []string {
	var all []string
	var walk func(at string, n *inode)
	walk = func(at string, n *inode) {
		for _, name := range slices.Sorted(maps.Keys(n.children)) {
			c := n.children[name]
			if c.dir {
				walk(path.Join(at, name), c)
			} else {
				all = append(all, path.Join(at, name))
			}
		}
	}
	walk("", d.root)
	return all
}

func splitPath(name string) []string {
	name = strings.Trim(path.Clean("/"+name), "/")
	if name == "" {
		return nil
	}
	return strings.Split(name, "/")
}

func (d *disk) find(name string) (*inode, error) {
	n := d.root
	for _, part := range splitPath(name) {
		if n = n.children[part]; n == nil {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		}
	}
	return n, nil
}

// parent returns the directory that contains a path, and the last element of the path.
func (d *disk) parent(name string) (*inode, string, error) {
	parts := splitPath(name)
	if len(parts) == 0 {
		return nil, "", &fs.PathError{Op: "open", Path: name, Err: fs.ErrInvalid}
	}
	n, err := d.find(strings.Join(parts[:len(parts)-1], "/"))
	if err == nil && !n.dir {
		err = errNotADir
	}
	return n, parts[len(parts)-1], err
}

// Create implements vfs.FS.
func (d *disk) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := d.beginMutation(); err != nil {
		return nil, err
	}
	dir, base, err := d.parent(name)
	if err != nil {
		return nil, err
	}
	if d.full {
		d.mutationFailed = true
		return nil, errFull
	}
	n := new(inode)
	dir.children[base] = n
	d.noteCreated(name)
	return &file{d: d, n: n, name: base}, nil
}

// Link implements vfs.FS.
func (d *disk) Link(from, to string) error {
	n, err := d.find(from)
	if err != nil {
		return err
	}
	return d.link(to, n)
}

func (d *disk) link(name string, n *inode) error {
	if err := d.beginMutation(); err != nil {
		return err
	}
	dir, base, err := d.parent(name)
	if err != nil {
		return err
	}
	dir.children[base] = n
	d.noteCreated(name)
	return nil
}

// Open implements vfs.FS.
func (d *disk) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := d.beginRead(); err != nil {
		return nil, err
	}
	n, err := d.find(name)
	if err != nil {
		return nil, err
	}
	f := &file{d: d, n: n, name: path.Base(name)}
	for _, o := range opts {
		o.Apply(f)
	}
	return f, nil
}

// OpenReadWrite implements vfs.FS.
func (d *disk) OpenReadWrite(name string, c vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	if n, err := d.find(name); err == nil {
		if err := d.beginRead(); err != nil {
			return nil, err
		}
		return &file{d: d, n: n, name: path.Base(name)}, nil
	}
	return d.Create(name, c)
}

// OpenDir implements vfs.FS.
func (d *disk) OpenDir(name string) (vfs.File, error) { return d.Open(name) }

// Remove implements vfs.FS.
func (d *disk) Remove(name string) error {
	if err := d.beginMutation(); err != nil {
		return err
	}
	dir, base, err := d.parent(name)
	if err == nil && dir.children[base] == nil {
		err = &fs.PathError{Op: "remove", Path: name, Err: fs.ErrNotExist}
	}
	if err == nil {
		delete(dir.children, base)
	}
	return err
}

// RemoveAll implements vfs.FS.
func (d *disk) RemoveAll(name string) error {
	err := d.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Rename implements vfs.FS.
func (d *disk) Rename(from, to string) error {
	n, err := d.find(from)
	if err != nil {
		return err
	}
	if err := d.link(to, n); err != nil {
		return err
	}
	dir, base, err := d.parent(from)
	if err == nil {
		delete(dir.children, base)
	}
	if d.syncFailed && len(n.lostSectors) > 0 && d.powerCutCountdown == 0 {
		d.powerCutCountdown = 8 + d.rand.IntN(16)
	}
	return err
}

// ReuseForWrite implements vfs.FS.
func (d *disk) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := d.Rename(from, to); err != nil {
		return nil, err
	}
	return d.OpenReadWrite(to, c)
}

// MkdirAll implements vfs.FS.
func (d *disk) MkdirAll(name string, _ os.FileMode) error {
	n := d.root
	for _, part := range splitPath(name) {
		next := n.children[part]
		if next == nil {
			if err := d.beginMutation(); err != nil {
				return err
			}
			if d.full {
				d.mutationFailed = true
				return errFull
			}
			next = &inode{dir: true, children: map[string]*inode{}, durableChildren: map[string]*inode{}}
			n.children[part] = next
		}
		if n = next; !n.dir {
			return errNotADir
		}
	}
	return nil
}

// Lock implements vfs.FS. It always succeeds, because no other process uses the disk.
func (d *disk) Lock(name string) (io.Closer, error) {
	if err := d.beginRead(); err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return noLock{}, nil
}

type noLock struct{}

func (noLock) Close() error { return nil }

// List implements vfs.FS.
func (d *disk) List(name string) ([]string, error) {
	if err := d.beginRead(); err != nil {
		return nil, err
	}
	n, err := d.find(name)
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(n.children)), nil
}

// Stat implements vfs.FS.
func (d *disk) Stat(name string) (vfs.FileInfo, error) {
	if err := d.beginRead(); err != nil {
		return nil, err
	}
	n, err := d.find(name)
	if err != nil {
		return nil, err
	}
	return fileInfo{n, path.Base(name)}, nil
}

// PathBase implements vfs.FS.
func (d *disk) PathBase(p string) string { return path.Base(p) }

// PathJoin implements vfs.FS.
func (d *disk) PathJoin(elem ...string) string { return path.Join(elem...) }

// PathDir implements vfs.FS.
func (d *disk) PathDir(p string) string { return path.Dir(p) }

// GetDiskUsage implements vfs.FS.
func (d *disk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{}, vfs.ErrUnsupported
}

// Unwrap implements vfs.FS.
func (d *disk) Unwrap() vfs.FS { return nil }

// fileInfo is the result of Stat.
type fileInfo struct {
	n    *inode
	name string
}

func (i fileInfo) Name() string           { return i.name }
func (i fileInfo) Size() int64            { return int64(len(i.n.data)) }
func (i fileInfo) Mode() fs.FileMode      { return 0o600 }
func (i fileInfo) ModTime() time.Time     { return time.Time{} }
func (i fileInfo) IsDir() bool            { return i.n.dir }
func (i fileInfo) Sys() any               { return nil }
func (i fileInfo) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }

var _ fmt.Stringer = (*disk)(nil)

// String describes the disk.
func (d *disk) String() string { return fmt.Sprintf("disk after %d changes", d.mutations) }
