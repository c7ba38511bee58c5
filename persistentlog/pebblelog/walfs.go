package pebblelog

import (
	"errors"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// walCategory is the category that Pebble passes when it creates a write-ahead log file.
const walCategory vfs.DiskWriteCategory = "pebble-wal"

// walFS is the file system layer that gives Pebble prepared write-ahead log files, delays the removal of old ones, and counts
// writes and syncs. The file system of package pebblefence wraps walFS, and stops the store if a modification fails.
type walFS struct {
	vfs.FS
	fence           *pebblefence.Fence
	preparer        *walPreparer // prepares write-ahead log files in advance; nil if that is disabled
	guard           *walGuard
	reserve         *storedir.Reserve
	sizer           *reserveSizer // grows the reserved disk space; nil if all of it is reserved from the start
	syncs           atomic.Uint64
	walBytesWritten atomic.Int64                               // the bytes written to the newest write-ahead log file
	space           atomic.Pointer[persistentlog.SpaceManager] // accounts for the disk space of every write; nil until Log.Room is called
}

// Unwrap returns the underlying file system, as vfs.FS requires.
func (f *walFS) Unwrap() vfs.FS { return f.FS }

// onNewWAL is called before a write-ahead log file is started. It fails if the store has stopped.
func (f *walFS) onNewWAL() error {
	if err := f.fence.Check(); err != nil {
		return err
	}
	written := f.walBytesWritten.Swap(0)
	f.preparer.growNextSize(written)
	f.sizer.addWritten(written)
	return nil
}

func (f *walFS) wrap(file vfs.File, name string, category vfs.DiskWriteCategory, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	if category == walCategory {
		f.reserve.WatchActive(file, f.PathJoin(pebbleDirName, f.PathBase(name)))
	}
	return &countedFile{File: file, fs: f, isWAL: category == walCategory}, nil
}

func (f *walFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == walCategory {
		if err := f.guard.beforeNewFile(); err != nil {
			return nil, err
		}
		if err := f.onNewWAL(); err != nil {
			return nil, err
		}
		if file, ok := f.preparer.takeFile(name); ok {
			return f.wrap(file, name, category, nil)
		}
	}
	file, err := f.FS.Create(name, category)
	return f.wrap(file, name, category, err)
}

// ReuseForWrite recycles an old write-ahead log file. If a larger prepared file is ready, it uses that one instead,
// because the old file would have to grow.
func (f *walFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	stays, err := f.guard.mustKeep(oldname, f.fence)
	if err == nil {
		err = f.onNewWAL()
	}
	if err != nil {
		return nil, err
	}
	if stays {
		file, err := f.FS.Create(newname, category)
		return f.wrap(file, newname, category, err)
	}
	if info, err := f.FS.Stat(oldname); err == nil && f.preparer.hasFileLargerThan(info.Size()) {
		if file, ok := f.preparer.takeFile(newname); ok {
			if err := f.FS.Remove(oldname); err != nil {
				return nil, errors.Join(err, file.Close())
			}
			return f.wrap(file, newname, category, nil)
		}
	}
	file, err := f.FS.ReuseForWrite(oldname, newname, category)
	return f.wrap(file, newname, category, err)
}

func (f *walFS) Remove(name string) error {
	if strings.HasSuffix(name, walSuffix) {
		if stays, err := f.guard.mustKeep(name, f.fence); stays || err != nil {
			return err
		}
	}
	return f.FS.Remove(name)
}

// countedFile is a writable file that reports its writes and syncs to walFS.
type countedFile struct {
	vfs.File
	fs             *walFS
	isWAL          bool
	allocatedBytes int64 // for a write-ahead log file, the size that is known to be allocated
}

func (f *countedFile) Write(p []byte) (int, error) {
	size := int64(len(p))
	if f.isWAL {
		f.allocateAhead(f.fs.walBytesWritten.Add(size))
		f.fs.preparer.recordWrite(size)
	}
	if space := f.fs.space.Load(); space != nil {
		_ = (*space).Spend(size) // The log's own writes proceed even if Spend returns an error.
	}
	return f.File.Write(p)
}

func (f *countedFile) SyncData() error {
	if f.isWAL {
		f.fs.syncs.Add(1)
	}
	return f.File.SyncData()
}

// These constants bound how far ahead of the writes a growing write-ahead log file is allocated.
const (
	allocateAheadMin = 256 << 10
	allocateAheadMax = 8 << 20
)

// allocateAhead allocates disk blocks up to offset end and beyond, roughly doubling the file, so that syncs do not have
// to allocate. It ignores errors, because the following write reports a full disk.
func (f *countedFile) allocateAhead(end int64) {
	if f.allocatedBytes == 0 {
		if info, err := f.File.Stat(); err == nil {
			f.allocatedBytes = info.Size()
		}
	}
	if end <= f.allocatedBytes {
		return
	}
	more := end - f.allocatedBytes + min(max(f.allocatedBytes, allocateAheadMin), allocateAheadMax)
	_ = f.File.Preallocate(f.allocatedBytes, more)
	f.allocatedBytes += more
}
