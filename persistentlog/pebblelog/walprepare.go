package pebblelog

import (
	"errors"
	"io/fs"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/chans"
)

const (
	// spareName is the name of the prepared file. Pebble ignores files with names that it does not know.
	spareName = storefile.SpareWALName
	// spareTempName is the name of that file while it is being written.
	spareTempName = spareName + ".tmp"
)

// walPreparer keeps one zero-filled, synced file ready to become the next write-ahead log file. Syncing a growing file,
// even a preallocated one, must also record its new length and blocks. Syncing overwritten blocks writes only the data
// (median for 500 bytes on an idle ext4: 82 µs instead of 153 µs). Pebble recycles its old files for the same reason,
// but it has none at startup and its first ones are small.
type walPreparer struct {
	fs       *walFS
	dir      string
	bytesMax int64         // the maximum size of a prepared file
	requests chan struct{} // signals that a file is needed; has a buffer of one
	done     chan struct{} // closed when the background goroutine has exited
	stop     chan struct{}
	stopOnce sync.Once
	pace     *storedir.Pacer

	mu        sync.Mutex
	nextSize  int64 // the size of the next file to prepare
	readySize int64 // the size of the prepared file, or 0 if there is none
}

// firstMemtableBytes is the size of Pebble's first memtable after each start. Each later memtable is twice as large, up
// to Options.MemtableBytes, and has its own write-ahead log file.
const firstMemtableBytes = 256 << 10

// unpacedBytesMax is the size up to which a file is prepared at full speed. Larger files are prepared gradually, as the
// log is written.
const unpacedBytesMax = 1 << 20

// startWALPreparer adopts a prepared file that an earlier process left in dir, and starts the goroutine that prepares
// new ones.
func startWALPreparer(f *walFS, dir string, bytes int64) *walPreparer {
	s := &walPreparer{
		fs: f, dir: dir, bytesMax: bytes, nextSize: min(bytes, walFileBytes(firstMemtableBytes)),
		requests: make(chan struct{}, 1), done: make(chan struct{}), stop: make(chan struct{}), pace: storedir.NewPacer(),
	}
	if info, err := f.FS.Stat(f.PathJoin(dir, spareName)); err == nil && info.Size() >= s.nextSize {
		s.readySize = info.Size()
	} else {
		s.requests <- struct{}{}
	}
	go s.prepareInBackground()
	return s
}

func (s *walPreparer) prepareInBackground() {
	defer close(s.done)
	for {
		select {
		case <-s.stop:
			return
		case <-s.requests:
			s.mu.Lock()
			size, ready := s.nextSize, s.readySize
			s.mu.Unlock()
			if ready > 0 {
				continue
			}
			if err := s.prepareFile(size); err != nil {
				if chans.IsClosed(s.stop) {
					return // The log was closed in the meantime.
				}
				// The store can continue without prepared files, only with slower syncs. In particular, a full disk
				// must not stop the store here.
				s.fs.fence.Logger().Warn("pebblelog: cannot preallocate a write-ahead log file", "dir", s.dir, "error", err)
				continue
			}
			s.mu.Lock()
			s.readySize = size
			s.mu.Unlock()
		}
	}
}

// prepareFile writes a spare file. It deliberately bypasses pebblefence: the file is not part of the store until takeFile
// renames it, so a failure here must not stop the store.
func (s *walPreparer) prepareFile(size int64) (err error) {
	inner := storedir.WithoutReserve(s.fs.FS)
	path := inner.PathJoin(s.dir, spareTempName)
	// Spread the work over the next size/4 bytes of log writes. The current write-ahead log file holds at least size/2, so
	// the spare is ready when that file is half full.
	during := size / 4
	if size <= unpacedBytesMax {
		during = 0
	}
	if s.fs.fence.Failed() {
		return s.fs.fence.Check()
	}
	if err := s.pace.Prepare(inner, path, size, during, false, s.stop); err != nil {
		return err
	}
	return inner.Rename(path, inner.PathJoin(s.dir, spareName))
}

// takeFile renames the prepared file to name and opens it for writing from the start. ok is false if no file is ready.
// Pebble syncs the directory before it uses the file.
func (s *walPreparer) takeFile(name string) (file vfs.File, ok bool) {
	if s == nil {
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readySize == 0 {
		return nil, false
	}
	s.readySize = 0
	inner := s.fs.FS
	file, err := inner.ReuseForWrite(inner.PathJoin(s.dir, spareName), name, walCategory)
	if err != nil {
		// The caller falls back to creating an ordinary file, and the store stops only if that fails too.
		s.fs.fence.Logger().Warn("pebblelog: cannot use the preallocated write-ahead log file", "dir", s.dir, "error", err)
		if removed := inner.Remove(name); removed != nil && !errors.Is(removed, fs.ErrNotExist) {
			s.fs.fence.Logger().Warn("pebblelog: cannot remove the preallocated write-ahead log file", "path", name, "error", removed)
		}
	}
	s.requestFile()
	return file, err == nil
}

func (s *walPreparer) requestFile() { chans.Notify(s.requests) }

// growNextSize doubles the size of the next prepared file, up to bytesMax, because Pebble doubles its memtable with each
// write-ahead log file. It is called before a new file is started. written is the number of bytes in the previous file.
// If written exceeds nextSize, as after a large batch, the new size is twice written.
func (s *walPreparer) growNextSize(written int64) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nextSize = min(s.bytesMax, 2*max(s.nextSize, written))
	if s.readySize == 0 {
		s.requestFile() // Ask again, because the last attempt to prepare a file may have failed.
	}
}

// recordWrite records that the write-ahead log has grown by the given number of bytes.
func (s *walPreparer) recordWrite(bytes int64) {
	if s != nil {
		s.pace.RecordWrite(bytes)
	}
}

// hasFileLargerThan reports whether a prepared file is ready and is larger than size.
func (s *walPreparer) hasFileLargerThan(size int64) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.readySize > size
}

// close stops the background goroutine. The next process overwrites any half-written file.
func (s *walPreparer) close() {
	if s == nil {
		return
	}
	s.stopOnce.Do(func() { close(s.stop) })
	<-s.done
}
