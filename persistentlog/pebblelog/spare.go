package pebblelog

import (
	"errors"
	"io/fs"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/storefile"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

const (
	// spareName is the prepared file; Pebble takes no notice of names that it does not know.
	spareName = storefile.SpareWALName
	// spareUnfinished is one that is still being written.
	spareUnfinished = spareName + ".tmp"
)

// spare keeps one file of zeros, written and synced, ready to become the next file of the write-ahead log. A sync of a
// file that grows has to record its new length and the blocks it got, preallocated or not; a sync within written blocks
// only writes the data (on an idle ext4, at the median: 153 µs and 82 µs for 500 bytes). Pebble uses its old files again for the same reason, but it
// starts with none, and with small ones.
type spare struct {
	fs      *fenceFS
	dir     string
	most    int64         // how long a file is made at most
	work    chan struct{} // one slot: a file is wanted
	done    chan struct{} // closed when the goroutine has ended
	stop    chan struct{}
	stopped sync.Once
	pace    *storedir.Pace

	mu    sync.Mutex
	next  int64 // how long the next one is to be
	ready int64 // how long the prepared one is; 0: there is none
}

// memtableBytesFirst is how large Pebble's first memtable is after each start. Each next one is twice as large, up to
// Options.MemtableBytes, and has a file of the write-ahead log.
const memtableBytesFirst = 256 << 10

// atOnceBytes is how long a file may be that is prepared at once, and not as fast as the log is written.
const atOnceBytes = 1 << 20

// startSpare looks for a spare that an earlier run left in dir and starts the goroutine that makes new ones.
func startSpare(f *fenceFS, dir string, bytes int64) *spare {
	s := &spare{
		fs: f, dir: dir, most: bytes, next: min(bytes, walBytes(memtableBytesFirst)),
		work: make(chan struct{}, 1), done: make(chan struct{}), stop: make(chan struct{}), pace: storedir.NewPace(),
	}
	if info, err := f.FS.Stat(f.PathJoin(dir, spareName)); err == nil && info.Size() >= s.next {
		s.ready = info.Size()
	} else {
		s.work <- struct{}{}
	}
	go s.run()
	return s
}

func (s *spare) run() {
	defer close(s.done)
	for {
		select {
		case <-s.stop:
			return
		case <-s.work:
			s.mu.Lock()
			size, ready := s.next, s.ready
			s.mu.Unlock()
			if ready > 0 {
				continue
			}
			if err := s.make(size); err != nil {
				select {
				case <-s.stop:
					return // closed meanwhile
				default:
				}
				// Not a failure of the store: it goes on with files that grow, only slower. A full disk must not fence it.
				s.fs.fence.logger.Warn("pebblelog: cannot preallocate a write-ahead log file", "dir", s.dir, "error", err)
				continue
			}
			s.mu.Lock()
			s.ready = size
			s.mu.Unlock()
		}
	}
}

// make writes a spare. It goes past the fence's bookkeeping on purpose: until the spare is renamed by take it is nobody's.
func (s *spare) make(size int64) (err error) {
	inner := storedir.WithoutReserve(s.fs.FS)
	path := inner.PathJoin(s.dir, spareUnfinished)
	during := size / 4 // of the file before it, which is at least half as long, a half at most
	if size <= atOnceBytes {
		during = 0
	}
	if s.fs.fence.Down() {
		return s.fs.fence.Check()
	}
	if err := s.pace.Prepare(inner, path, size, during, s.stop); err != nil {
		return err
	}
	return inner.Rename(path, inner.PathJoin(s.dir, spareName))
}

// take gives the spare the name and opens it for writing at its start. ok is false if there is none. Pebble syncs the
// directory before it uses the file.
func (s *spare) take(name string) (file vfs.File, ok bool) {
	if s == nil {
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ready == 0 {
		return nil, false
	}
	s.ready = 0
	inner := s.fs.FS
	file, err := inner.ReuseForWrite(inner.PathJoin(s.dir, spareName), name, walCategory)
	if err != nil {
		// Nothing is lost yet: a plain file is created in its place, and if that fails too the fence goes up.
		s.fs.fence.logger.Warn("pebblelog: cannot use the preallocated write-ahead log file", "dir", s.dir, "error", err)
		if removed := inner.Remove(name); removed != nil && !errors.Is(removed, fs.ErrNotExist) {
			s.fs.fence.logger.Warn("pebblelog: cannot remove the preallocated write-ahead log file", "path", name, "error", removed)
		}
	}
	s.wake()
	return file, err == nil
}

func (s *spare) wake() {
	select {
	case s.work <- struct{}{}:
	default:
	}
}

// follows is called before a file is begun. written is how much was written to the one before it: the memtables get larger
// from file to file, and for a large batch at once.
func (s *spare) follows(written int64) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = min(s.most, 2*max(s.next, written))
	if s.ready == 0 {
		s.wake() // the last attempt may have failed
	}
}

// wrote notes that the write-ahead log has so many bytes more.
func (s *spare) wrote(bytes int64) {
	if s != nil {
		s.pace.Wrote(bytes)
	}
}

// longerThan reports whether a spare is ready and longer than size.
func (s *spare) longerThan(size int64) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ready > size
}

// close ends the goroutine. What it was writing is left behind and overwritten by the next run.
func (s *spare) close() {
	if s == nil {
		return
	}
	s.stopped.Do(func() { close(s.stop) })
	<-s.done
}
