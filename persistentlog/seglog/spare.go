package seglog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/persistentlog"
)

// sparesMax limits how many old segment files are kept for reuse, unless Options.PrepareSegments is larger.
const sparesMax = 2

// sparePool manages the files that will become future segments: recycled segment files and, if Options.PrepareSegments is
// set, new zero-filled ones. Their old contents do not matter, because a batch is valid only if it contains the new
// segment's random salt.
type sparePool struct {
	log         *Log
	wantedCount int
	pace        *storedir.Pacer
	requests    chan struct{} // signals that a spare file may be needed; has a buffer of one
	removals    chan struct{} // signals that there are surplus files; has a buffer of one
	background  sync.WaitGroup
	stop        chan struct{}
	stopOnce    sync.Once

	// saveBytes is a moving average of the size of a save. Only the log's writer changes it.
	saveBytes atomic.Int64

	mu             sync.Mutex
	files          []spareFile
	surplus        []string // the files that removeInBackground must remove
	lastFileNumber uint64   // the number used in the most recent file name
	nextCapacity   int64    // the capacity of the next segment
	// paceBytes is how much the log may grow while a spare file is being filled: a quarter of the newest segment.
	paceBytes int64
}

// spareFile is a file that is ready to become a segment.
type spareFile struct {
	path string
	size int64
}

// startSparePool sets the capacity of the newest segment and creates the pool. If the segment is already full enough,
// it starts preparing the next file.
func (l *Log) startSparePool(names []string) (err error) {
	head := l.newestSegment()
	if head.capacity, err = l.capacityOf(head); err != nil {
		return err
	}
	l.reserve.SetBackgroundBytes(backgroundBytes(head.limit()))
	l.spares = newSparePool(l, names)
	if head.usedBytes >= l.options.prepareThreshold(head.capacity) {
		l.spares.requestSpare()
	}
	return nil
}

// newSparePool creates the pool. names lists the spare files left by an earlier process; the pool adopts those that are
// complete and large enough, and removes the rest.
func newSparePool(l *Log, names []string) *sparePool {
	s := &sparePool{
		log: l, wantedCount: l.options.PrepareSegments, nextCapacity: l.options.nextCapacity(l.newestSegment().capacity),
		paceBytes: l.newestSegment().capacity / 4, pace: storedir.NewPacer(),
		requests: make(chan struct{}, 1), removals: make(chan struct{}, 1), stop: make(chan struct{}),
	}
	slices.Sort(names)
	for _, name := range names {
		var number uint64
		if _, err := fmt.Sscanf(name, "%d", &number); err == nil {
			s.lastFileNumber = max(s.lastFileNumber, number+1)
		}
		path := l.fs.PathJoin(l.segmentDir, name)
		if strings.HasSuffix(name, spareSuffix) && len(s.files) < max(sparesMax, s.wantedCount) {
			if info, err := l.fs.Stat(path); err == nil && info.Size() >= s.nextCapacity {
				s.files = append(s.files, spareFile{path, info.Size()})
				continue
			}
		}
		l.removeObsolete(path)
	}
	if s.wantedCount > 0 {
		s.background.Go(s.prepareInBackground)
		s.background.Go(s.removeInBackground)
	}
	return s
}

// removeObsolete deletes a file that is no longer needed. A failure is only logged, because the next Open tries again.
func (l *Log) removeObsolete(path string) {
	if err := l.fs.Remove(path); err != nil {
		l.options.Logger.Warn("seglog: cannot remove file", "path", path, "error", err)
	}
}

func (s *sparePool) prepareInBackground() {
	for {
		select {
		case <-s.stop:
			return
		case <-s.requests:
		}
		for s.needsSpare() {
			if err := s.prepareFile(); err != nil {
				if !errors.Is(err, storedir.ErrStopped) {
					// The store can continue without spare files, only with slower syncs. In particular, a full disk
					// must not stop the store here.
					s.log.options.Logger.Warn("seglog: cannot preallocate a segment", "dir", s.log.segmentDir, "error", err)
				}
				break
			}
		}
	}
}

// removeInBackground deletes surplus files. Freeing the blocks of a segment can take as long as hundreds of saves.
func (s *sparePool) removeInBackground() {
	for stopped := false; !stopped; {
		select {
		case <-s.stop:
			stopped = true
		case <-s.removals:
		}
		s.mu.Lock()
		paths := s.surplus
		s.surplus = nil
		s.mu.Unlock()
		for _, path := range paths {
			// Ignore the error: a failure stops the store, and the next Save reports it.
			_ = s.log.fence.Do("remove", path, func() error { return s.log.fs.Remove(path) })
		}
	}
}

// recordWrite records the size of a save.
func (s *sparePool) recordWrite(bytes int64) {
	average := s.saveBytes.Load()
	s.saveBytes.Store(average + (bytes-average)/64)
	s.pace.RecordWrite(bytes)
}

// zeroFillSaveBytesMax is the average size of a save up to which spare files are zero-filled. Zero-filling avoids the
// fixed delay that a save pays for the first write to a disk block, but it writes every byte twice. For larger saves,
// writing twice costs more than the delay (design/storage.md#direct-writes).
const zeroFillSaveBytesMax = 32 << 10

func (s *sparePool) needsSpare() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.files) < s.wantedCount
}

func (s *sparePool) newSparePath() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastFileNumber++
	return s.log.fs.PathJoin(s.log.segmentDir, fmt.Sprintf("%08d%s", s.lastFileNumber, spareSuffix))
}

func (s *sparePool) prepareFile() error {
	path := s.newSparePath()
	l := s.log
	s.mu.Lock()
	size, during := s.nextCapacity, s.paceBytes
	s.mu.Unlock()
	plain := storedir.WithoutReserve(l.fs)
	var allocated bool
	var err error
	if s.saveBytes.Load() > zeroFillSaveBytesMax {
		allocated, err = storedir.Allocate(plain, path+tempSuffix, size)
	}
	if err == nil && !allocated {
		err = s.pace.Prepare(plain, path+tempSuffix, size, during, true, s.stop)
	}
	if err != nil {
		return err
	}
	if err := plain.Rename(path+tempSuffix, path); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files = append(s.files, spareFile{path, size})
	return nil
}

// recycle turns a closed, obsolete segment into a spare file, or deletes it if the pool has no use for it. A failure
// stops the store.
func (s *sparePool) recycle(seg *segment) error {
	l := s.log
	size := seg.usedBytes
	// If Stat fails, the rename or removal below fails too and reports the error.
	if info, err := l.fs.Stat(seg.path); err == nil {
		size = info.Size()
	}
	s.mu.Lock()
	useless := len(s.files) >= max(sparesMax, s.wantedCount) || s.wantedCount > 0 && size <= s.nextCapacity/2
	s.mu.Unlock()
	path := s.newSparePath()
	// Keep no spare file while disk space is low. A spare does not count as free space, so it could prevent the server from
	// accepting commands again.
	if useless = useless || seg.usedBytes > 2*int64(l.options.SegmentBytes) || l.reserve.IsLow(); useless {
		if s.wantedCount == 0 {
			return l.fence.Do("remove", seg.path, func() error { return l.fs.Remove(seg.path) })
		}
		path += tempSuffix // If the process crashes first, Open removes files with this suffix.
	}
	if err := l.fence.Do("rename", seg.path, func() error { return l.fs.Rename(seg.path, path) }); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !useless {
		s.files = append(s.files, spareFile{path, size})
		return nil
	}
	s.surplus = append(s.surplus, path)
	chans.Notify(s.removals)
	return nil
}

// requestSpare asks the background goroutine to prepare a file if too few are ready. The log calls it only once the newest
// segment is partly full: an idle store needs no spare, and preparing one at startup would slow down the store's other disk I/O.
func (s *sparePool) requestSpare() { chans.Notify(s.requests) }

// assignFile gives a new segment its file and opens it. It uses a spare file if one is ready, and otherwise creates an
// empty file. When assignFile returns, the file's name is durable but the file has no valid header, so recovery after a
// crash ignores it.
func (s *sparePool) assignFile(seg *segment) error {
	l := s.log
	s.mu.Lock()
	var from spareFile
	seg.capacity = s.nextCapacity
	if n := len(s.files); n > 0 {
		from = s.files[n-1]
		s.files = s.files[:n-1]
		if s.wantedCount > 0 {
			seg.capacity = min(from.size, int64(l.options.SegmentBytes))
		}
	}
	s.nextCapacity, s.paceBytes = l.options.nextCapacity(seg.capacity), seg.capacity/4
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
	if err := storedir.SyncDir(l.fs, l.segmentDir); err != nil {
		return err
	}
	return seg.openForWrite(l.fs)
}

// close stops the background goroutines. The next Open removes any half-written file.
func (s *sparePool) close() {
	if s == nil {
		return
	}
	s.stopOnce.Do(func() { close(s.stop) })
	s.background.Wait()
}

var _ persistentlog.SpaceManaged = (*Log)(nil)

// backgroundBytes returns the disk space that the log may need at any time, given the capacity of its newest segment:
// one more segment, plus the live blocks that it copies from old ones.
func backgroundBytes(capacity int64) int64 { return 2 * capacity }

// Room implements persistentlog.SpaceManaged.
func (l *Log) Room() persistentlog.SpaceManager { return l.reserve.Room() }
