package engine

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
	// synced holds the durable contents. It differs from data only in the dirty range and in lostSectors.
	synced             []byte
	dirtyFrom, dirtyTo int // the byte range that contains all unsynced writes
	// lostSectors are the sectors that a failed sync has dropped. They can be read, but no later sync makes them
	// durable.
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
	return &file{disk: d, inode: n, name: base}, nil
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
	f := &file{disk: d, inode: n, name: path.Base(name)}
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
		return &file{disk: d, inode: n, name: path.Base(name)}, nil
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
	inode *inode
	name  string
}

func (i fileInfo) Name() string           { return i.name }
func (i fileInfo) Size() int64            { return int64(len(i.inode.data)) }
func (i fileInfo) Mode() fs.FileMode      { return 0o600 }
func (i fileInfo) ModTime() time.Time     { return time.Time{} }
func (i fileInfo) IsDir() bool            { return i.inode.dir }
func (i fileInfo) Sys() any               { return nil }
func (i fileInfo) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }

var _ fmt.Stringer = (*disk)(nil)

// String describes the disk.
func (d *disk) String() string { return fmt.Sprintf("disk after %d changes", d.mutations) }

// file is an open file or directory of a simulated disk.
type file struct {
	disk  *disk
	inode *inode
	name  string
	pos   int
}

var _ vfs.File = (*file)(nil)

// Close implements vfs.File.
func (f *file) Close() error { return f.disk.beginRead() }

// Read implements vfs.File.
func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, int64(f.pos))
	f.pos += n
	if n > 0 {
		err = nil
	}
	return n, err
}

// ReadAt implements vfs.File.
func (f *file) ReadAt(p []byte, at int64) (int, error) {
	if err := f.disk.beginRead(); err != nil {
		return 0, err
	}
	if at >= int64(len(f.inode.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.inode.data[at:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Write implements vfs.File.
func (f *file) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, int64(f.pos))
	f.pos += n
	return n, err
}

// WriteAt implements vfs.File. A failed write may have written part of its data.
func (f *file) WriteAt(p []byte, at int64) (int, error) {
	if f.disk.powerCutCountdown == 1 && f.disk.afterPowerCut == nil {
		f.write(p[:f.disk.rand.IntN(len(p)+1)], at) // The power fails in the middle of this write.
	}
	if err := f.disk.beginMutation(); err != nil {
		f.write(p[:len(p)/2], at)
		return 0, err
	}
	if room := max(0, len(f.inode.data)-int(at)); f.disk.full && len(p) > room {
		f.disk.mutationFailed = true
		f.write(p[:room], at)
		return room, errFull
	}
	if !f.divertWrite(p, at) {
		f.write(p, at)
	}
	return len(p), nil
}

func (f *file) write(p []byte, at int64) {
	if len(p) == 0 {
		return
	}
	if grow := int(at) + len(p) - len(f.inode.data); grow > 0 {
		f.inode.data = append(f.inode.data, make([]byte, grow)...)
	}
	copy(f.inode.data[at:], p)
	end := int(at) + len(p)
	for s := int(at) / sectorBytes; s*sectorBytes < end; s++ {
		delete(f.inode.lostSectors, s) // The whole sector is dirty again, so the next sync writes it.
	}
	if f.inode.dirtyTo == f.inode.dirtyFrom {
		f.inode.dirtyFrom, f.inode.dirtyTo = len(f.inode.synced), len(f.inode.synced)
		f.inode.dirtyFrom = min(f.inode.dirtyFrom, int(at))
	}
	f.inode.dirtyFrom, f.inode.dirtyTo = min(f.inode.dirtyFrom, int(at)), max(f.inode.dirtyTo, end)
}

// Preallocate implements vfs.File.
func (f *file) Preallocate(int64, int64) error { return f.disk.beginMutation() }

// Stat implements vfs.File.
func (f *file) Stat() (vfs.FileInfo, error) {
	if err := f.disk.beginRead(); err != nil {
		return nil, err
	}
	return fileInfo{f.inode, f.name}, nil
}

// Sync implements vfs.File.
func (f *file) Sync() error {
	if f.disk.syncFailCountdown > 0 && strings.HasSuffix(f.name, f.disk.syncFailSuffix) {
		f.disk.syncFailCountdown--
		if f.disk.syncFailCountdown == 0 {
			f.disk.failCountdown, f.disk.failOnce, f.disk.syncFailed = 1, true, true
		}
	}
	if err := f.disk.beginMutation(); err != nil {
		// After a faked sync the data is already in the disk's cache, so a failed sync cannot drop it.
		if errors.Is(err, errDisk) && f.disk.fakedSyncs == 0 {
			f.inode.dropDirtySectors(f.disk.mutations)
		}
		return err
	}
	if f.disk.fakesSyncs {
		f.disk.fakedSyncs++
		return nil
	}
	f.inode.sync()
	return nil
}

// sync makes the current contents of a file or a directory durable.
func (n *inode) sync() {
	if n.dir {
		n.durableChildren = maps.Clone(n.children)
		return
	}
	if grow := len(n.data) - len(n.synced); grow > 0 {
		n.synced = append(n.synced, make([]byte, grow)...)
	}
	for at := n.dirtyFrom / sectorBytes * sectorBytes; at < n.dirtyTo; at += sectorBytes {
		if end := min(at+sectorBytes, len(n.data)); !n.lostSectors[at/sectorBytes] {
			copy(n.synced[at:end], n.data[at:end])
		}
	}
	n.dirtyFrom, n.dirtyTo = 0, 0
}

// dropDirtySectors models a failed sync, as Linux behaves after EIO. Some dirty sectors may have reached the disk, and
// the rest are marked clean. They can still be read, but a later sync does not write them, and a power cut loses them.
// Directory entries stay dirty, because they are journaled, and a file system whose journal fails accepts no more
// writes.
func (n *inode) dropDirtySectors(calls int) {
	if n.dir {
		return
	}
	some := calls%2 == 0
	for at := n.dirtyFrom / sectorBytes * sectorBytes; at < n.dirtyTo; at += sectorBytes {
		s, end := at/sectorBytes, min(at+sectorBytes, len(n.data))
		switch {
		case n.lostSectors[s]:
		case some && (s+calls/2)%3 == 0:
			if grow := end - len(n.synced); grow > 0 {
				n.synced = append(n.synced, make([]byte, grow)...)
			}
			copy(n.synced[at:end], n.data[at:end])
		default:
			if n.lostSectors == nil {
				n.lostSectors = make(map[int]bool)
			}
			n.lostSectors[s] = true
		}
	}
	n.dirtyFrom, n.dirtyTo = 0, 0
}

// SyncTo implements vfs.File.
func (f *file) SyncTo(int64) (bool, error) { return true, f.Sync() }

// SyncData implements vfs.File.
func (f *file) SyncData() error { return f.Sync() }

// Prefetch implements vfs.File.
func (f *file) Prefetch(int64, int64) error { return nil }

// Fd implements vfs.File.
func (f *file) Fd() uintptr { return vfs.InvalidFd }
