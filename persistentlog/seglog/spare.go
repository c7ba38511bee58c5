package seglog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

// sparesMax limits how many old segment files are kept for reuse, unless Options.PrepareSegments is larger.
const sparesMax = 2

// sparePool manages the files that will become future segments: recycled segment files and, if Options.PrepareSegments
// is set, new zero-filled ones. Their old contents do not matter, because every new segment gets a new salt.
type spares struct {
	log  *Log
	want int
	pace *storedir.Pace
	work chan struct{} // signals that a spare file may be needed; has a buffer of one
	done chan struct{} // closed when the background goroutine has exited
	stop chan struct{}
	once sync.Once

	mu    sync.Mutex
	files []spareFile
	next  uint64 // the number used in the most recent file name
	room  int64  // the capacity of the next segment
	// paceBytes is how much the log may grow while a spare file is being filled: a quarter of the newest segment.
	during int64
}

// spareFile is a file that is ready to become a segment.
type spareFile struct {
	path string
	size int64
}

// startSparePool sets the capacity of the newest segment and creates the pool. If the segment is already full enough,
// it starts preparing the next file.
func (l *Log) startSpares(names []string) (err error) {
	head := l.head()
	if head.room, err = l.roomOf(head); err != nil {
		return err
	}
	l.reserve.SetWork(reserveWork(head.room))
	l.spares = newSpares(l, names)
	if head.used >= l.options.prepareAt(head.room) {
		l.spares.wake()
	}
	return nil
}

// newSparePool creates the pool. names lists the spare files left by an earlier process; the pool adopts those that are
// complete and large enough, and removes the rest.
func newSpares(l *Log, names []string) *spares {
	s := &spares{
		log: l, want: l.options.PrepareSegments, room: l.options.roomAfter(l.head().room),
		during: l.head().room / 4, pace: storedir.NewPace(),
		work: make(chan struct{}, 1), done: make(chan struct{}), stop: make(chan struct{}),
	}
	slices.Sort(names)
	for _, name := range names {
		var number uint64
		if _, err := fmt.Sscanf(name, "%d", &number); err == nil {
			s.next = max(s.next, number+1)
		}
		path := l.fs.PathJoin(l.segments, name)
		if strings.HasSuffix(name, spareSuffix) && len(s.files) < max(sparesMax, s.want) {
			if info, err := l.fs.Stat(path); err == nil && info.Size() >= s.room {
				s.files = append(s.files, spareFile{path, info.Size()})
				continue
			}
		}
		l.remove(path)
	}
	if s.want == 0 {
		close(s.done)
		return s
	}
	go s.run()
	return s
}

// removeObsolete deletes a file that is no longer needed. A failure is only logged, because the next Open tries again.
func (l *Log) remove(path string) {
	if err := l.fs.Remove(path); err != nil {
		l.options.Logger.Warn("seglog: cannot remove file", "path", path, "error", err)
	}
}

func (s *spares) run() {
	defer close(s.done)
	for {
		select {
		case <-s.stop:
			return
		case <-s.work:
		}
		for s.missing() {
			if err := s.make(); err != nil {
				if !errors.Is(err, storedir.ErrStopped) {
					// The store can continue without spare files, only with slower syncs. In particular, a full disk
					// must not stop the store here.
					s.log.options.Logger.Warn("seglog: cannot preallocate a segment", "dir", s.log.segments, "error", err)
				}
				break
			}
		}
	}
}

func (s *spares) missing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.files) < s.want
}

func (s *spares) name() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next++
	return s.log.fs.PathJoin(s.log.segments, fmt.Sprintf("%08d%s", s.next, spareSuffix))
}

func (s *spares) make() error {
	path := s.name()
	l := s.log
	s.mu.Lock()
	size, during := s.room, s.during
	s.mu.Unlock()
	plain := storedir.WithoutReserve(l.fs)
	if err := s.pace.Prepare(plain, path+unfinishedSuffix, size, during, s.stop); err != nil {
		return err
	}
	if err := plain.Rename(path+unfinishedSuffix, path); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files = append(s.files, spareFile{path, size})
	return nil
}

// recycle turns a closed, obsolete segment into a spare file, or deletes it if the pool has no use for it. A failure
// stops the store.
func (s *spares) give(seg *segment) error {
	l := s.log
	size := seg.used
	// If Stat fails, the rename or removal below fails too and reports the error.
	if info, err := l.fs.Stat(seg.path); err == nil {
		size = info.Size()
	}
	s.mu.Lock()
	useless := len(s.files) >= max(sparesMax, s.want) || s.want > 0 && size <= s.room/2
	s.mu.Unlock()
	if useless || seg.used > 2*int64(l.options.SegmentBytes) {
		return l.fence.Do("remove", seg.path, func() error { return l.fs.Remove(seg.path) })
	}
	path := s.name()
	if err := l.fence.Do("rename", seg.path, func() error { return l.fs.Rename(seg.path, path) }); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files = append(s.files, spareFile{path, size})
	return nil
}

// requestSpare asks the background goroutine to prepare a file if too few are ready. The log calls it only once the
// newest segment is partly full: an idle store needs no spare, and a starting store should not compete with itself for
// the disk.
func (s *spares) wake() {
	select {
	case s.work <- struct{}{}:
	default:
	}
}

// assignFile gives a new segment its file and opens it. It uses a spare file if one is ready, and otherwise creates an
// empty file. When assignFile returns, the file's name is durable but the file has no valid header, so recovery after a
// crash ignores it.
func (s *spares) take(seg *segment) error {
	l := s.log
	s.mu.Lock()
	var from spareFile
	seg.room = s.room
	if n := len(s.files); n > 0 {
		from = s.files[n-1]
		s.files = s.files[:n-1]
		if s.want > 0 {
			seg.room = min(from.size, int64(l.options.SegmentBytes))
		}
	}
	s.room, s.during = l.options.roomAfter(seg.room), seg.room/4
	s.mu.Unlock()
	if from.path == "" {
		file, err := l.fs.Create(seg.path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		if err := file.Close(); err != nil {
			return err
		}
	} else if err := l.fs.Rename(from.path, seg.path); err != nil {
		return err
	}
	if err := storedir.SyncDir(l.fs, l.segments); err != nil {
		return err
	}
	return seg.openWrite(l.fs)
}

// close stops the background goroutine. The next Open removes any half-written file.
func (s *spares) close() {
	if s == nil {
		return
	}
	s.once.Do(func() { close(s.stop) })
	<-s.done
}
