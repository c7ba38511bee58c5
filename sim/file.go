package sim

import (
	"errors"
	"io"
	"maps"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// file is an open file or directory of a simulated disk.
type file struct {
	d    *disk
	n    *inode
	name string
	pos  int
}

var _ vfs.File = (*file)(nil)

// Close implements vfs.File.
func (f *file) Close() error { return f.d.beginRead() }

// Read implements vfs.File.
func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, int64(f.pos))
	if f.pos += n; n > 0 {
		err = nil
	}
	return n, err
}

// ReadAt implements vfs.File.
func (f *file) ReadAt(p []byte, at int64) (int, error) {
	if err := f.d.beginRead(); err != nil {
		return 0, err
	}
	if at >= int64(len(f.n.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.n.data[at:])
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
	if f.d.powerCutCountdown == 1 && f.d.afterPowerCut == nil {
		f.write(p[:f.d.rand.IntN(len(p)+1)], at) // The power fails in the middle of this write.
	}
	if err := f.d.beginMutation(); err != nil {
		f.write(p[:len(p)/2], at)
		return 0, err
	}
	if room := max(0, len(f.n.data)-int(at)); f.d.full && len(p) > room {
		f.d.mutationFailed = true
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
	if grow := int(at) + len(p) - len(f.n.data); grow > 0 {
		f.n.data = append(f.n.data, make([]byte, grow)...)
	}
	copy(f.n.data[at:], p)
	end := int(at) + len(p)
	for s := int(at) / sectorBytes; s*sectorBytes < end; s++ {
		delete(f.n.lostSectors, s) // The whole sector is dirty again, so the next sync writes it.
	}
	if f.n.dirtyTo == f.n.dirtyFrom {
		f.n.dirtyFrom, f.n.dirtyTo = len(f.n.synced), len(f.n.synced)
		f.n.dirtyFrom = min(f.n.dirtyFrom, int(at))
	}
	f.n.dirtyFrom, f.n.dirtyTo = min(f.n.dirtyFrom, int(at)), max(f.n.dirtyTo, end)
}

// Preallocate implements vfs.File.
func (f *file) Preallocate(int64, int64) error { return f.d.beginMutation() }

// Stat implements vfs.File.
func (f *file) Stat() (vfs.FileInfo, error) {
	if err := f.d.beginRead(); err != nil {
		return nil, err
	}
	return fileInfo{f.n, f.name}, nil
}

// Sync implements vfs.File.
func (f *file) Sync() error {
	if f.d.syncFailCountdown > 0 && strings.HasSuffix(f.name, f.d.syncFailSuffix) {
		if f.d.syncFailCountdown--; f.d.syncFailCountdown == 0 {
			f.d.failCountdown, f.d.failOnce, f.d.syncFailed = 1, true, true
		}
	}
	if err := f.d.beginMutation(); err != nil {
		// After a faked sync the data is already in the disk's cache, so a failed sync cannot drop it.
		if errors.Is(err, errDisk) && f.d.fakedSyncs == 0 {
			f.n.dropDirtySectors(f.d.mutations)
		}
		return err
	}
	if f.d.fakesSyncs {
		f.d.fakedSyncs++
		return nil
	}
	f.n.sync()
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
