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

// sparesMax bounds how many used segments wait for another life.
const sparesMax = 2

// spares are files that will be segments: used ones, and, if it is wished, new ones of zeros. What stands in them is of no
// consequence, because a segment's salt is drawn when its life begins.
type spares struct {
	log  *Log
	want int
	pace *storedir.Pace
	work chan struct{} // one slot: one may be missing
	done chan struct{} // closed when the goroutine has ended
	stop chan struct{}
	once sync.Once

	mu    sync.Mutex
	files []spareFile
	next  uint64 // in the name of the next one
	room  int64  // how long the next segment is to be
	// during is how much of the log is written while that is prepared: a quarter of the segment before it.
	during int64
}

// spareFile is one that is ready.
type spareFile struct {
	path string
	size int64
}

// startSpares finds out how long the newest segment may get, and has the next one prepared if it is time for that.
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

// newSpares takes over what an earlier run left in the directory: ready ones. Others are removed.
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

// remove deletes a file that is of no use. That it does not go is no failure of the store: it is tried again at the next Open.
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
					// Not a failure of the store: it goes on with files that grow, only slower. A full disk must not fence it.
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

// give takes a segment that is not needed any more, under the fence. It is closed.
func (s *spares) give(seg *segment) error {
	l := s.log
	size := seg.used
	if info, err := l.fs.Stat(seg.path); err == nil { // after an error, the rename or removal below fails too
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

// wake has a new one made if too few are ready. It is called when the newest segment is partly full: a store that is hardly
// written to needs none, and one that begins has better things to do with its disk.
func (s *spares) wake() {
	select {
	case s.work <- struct{}{}:
	default:
	}
}

// take makes a spare the file of a new segment and opens it; without one the file is a new one that grows. The name is
// durable when it returns, and nothing was written to the file: after a crash it is seen to be of no segment yet.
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

// close ends the goroutine. What it was writing is removed by the next run.
func (s *spares) close() {
	if s == nil {
		return
	}
	s.once.Do(func() { close(s.stop) })
	<-s.done
}
