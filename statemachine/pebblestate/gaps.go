package pebblestate

import (
	"sync"

	"github.com/tidwall/btree"
)

// Pebble keeps every old value of a key, and a tombstone for each deletion, until a flush or a compaction. A read steps over
// all of them, so a queue would pay for all earlier jobs, and a lock for all earlier owners. Reads therefore skip gaps
// (design/storage.md#gaps). A gap is a range that is empty, except for keys whose values are kept in memory.
// Gaps are only a cache, and never change what a read returns.

// gapOverheadBytes is the memory of a gap, a kept value or a recent key, without the bytes of its strings.
const gapOverheadBytes = 48

// gapSet holds the gaps of one state. That is either the newest state, with its uncommitted writes, or a committed state,
// which never changes. A gapSet is safe for concurrent use, but only the writer of a key may read it in the newest state.
type gapSet struct {
	bytesMax int          // limits gapBytes, and also recentBytes
	stepsMin int          // the number of Pebble's steps from which a gap is worth recording
	writes   *writeCounts // all sets of a database share it
	newest   *gapSet      // the set from which this one was forked, or nil

	forks // only the newest set has any

	mu       sync.Mutex
	gaps     btree.Map[string, string] // from the end of each gap to its start; the gaps are disjoint
	kept     btree.Map[string, string] // exactly those keys of the state that lie in a gap, with their values
	gapBytes int                       // the memory of both

	inserts     uint64   // the number of keys that were created up to this state
	recent      []string // the latest inserts, oldest first
	recentBytes int
}

// fork returns the set for a copy of the current state that never changes. It takes constant time.
func (s *gapSet) fork() *gapSet {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &gapSet{
		bytesMax: s.bytesMax, stepsMin: s.stepsMin, writes: s.writes, newest: s,
		gaps: *s.gaps.Copy(), kept: *s.kept.Copy(), gapBytes: s.gapBytes, inserts: s.inserts,
	}
}

// forget drops all gaps. Call it if writes are discarded.
func (s *gapSet) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clear()
}

// record adds the range [from, to), which was empty after the given number of inserts. The newest state gets it too, or the
// next commit would lose what queries have found.
func (s *gapSet) record(from, to string, inserts uint64) {
	if s.newest != nil {
		s.newest.record(from, to, inserts)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	unseen := s.inserts - inserts
	if unseen > uint64(len(s.recent)) {
		return
	}
	s.merge(from, to)
	for _, key := range s.recent[len(s.recent)-int(unseen):] {
		if key < from || key >= to {
			continue
		}
		if _, isKept := s.kept.Get(key); !isKept {
			s.split(key)
		}
	}
	s.limitMemory()
}

// The remaining methods need the lock.

// countInsert remembers a new key, for the readers that cannot see it.
func (s *gapSet) countInsert(key string) {
	s.inserts++
	s.recent = append(s.recent, key)
	for s.recentBytes += len(key) + gapOverheadBytes; s.recentBytes > s.bytesMax; s.recent = s.recent[1:] {
		s.recentBytes -= len(s.recent[0]) + gapOverheadBytes
		s.recent[0] = ""
	}
}

func (s *gapSet) covers(key string) bool {
	from, to := gapAfter(&s.gaps, key)
	return from <= key && key < to
}

// cover makes key a part of a gap.
func (s *gapSet) cover(key string) {
	if !s.covers(key) {
		s.merge(key, key+"\x00")
	}
}

// merge adds a gap, which absorbs all gaps that it overlaps or touches.
func (s *gapSet) merge(from, to string) {
	if start, touches := s.gaps.Get(from); touches {
		s.remove(start, from)
		from = start
	}
	for start, end := gapAfter(&s.gaps, from); end != "" && start <= to; start, end = gapAfter(&s.gaps, from) {
		s.remove(start, end)
		from, to = min(from, start), max(to, end)
	}
	s.add(from, to)
}

// split takes key out of the gaps.
func (s *gapSet) split(key string) {
	if from, to := gapAfter(&s.gaps, key); from <= key && key < to {
		s.dropValue(key)
		s.remove(from, to)
		s.add(from, key)
		s.add(key+"\x00", to)
	}
}

// add adds a gap that overlaps no other.
func (s *gapSet) add(from, to string) {
	if from < to {
		s.gaps.Set(to, from)
		s.gapBytes += len(from) + len(to) + gapOverheadBytes
	}
}

func (s *gapSet) remove(from, to string) {
	s.gaps.Delete(to)
	s.gapBytes -= len(from) + len(to) + gapOverheadBytes
}

func (s *gapSet) keepValue(key, value string) {
	if old, replaced := s.kept.Set(key, value); replaced {
		s.gapBytes -= len(key) + len(old) + gapOverheadBytes
	}
	s.gapBytes += len(key) + len(value) + gapOverheadBytes
}

func (s *gapSet) dropValue(key string) {
	if _, isKept := s.kept.Get(key); isKept { // Even a Delete that finds nothing would copy shared nodes.
		old, _ := s.kept.Delete(key)
		s.gapBytes -= len(key) + len(old) + gapOverheadBytes
	}
}

// limitMemory ends each change. A full set starts again, and then learns the gaps that still matter. In the middle of a
// change, that could leave a gap without its values.
func (s *gapSet) limitMemory() {
	if s.gapBytes > s.bytesMax {
		s.clear()
	}
}

func (s *gapSet) clear() {
	s.gaps.Clear()
	s.kept.Clear()
	s.gapBytes = 0
}

// gapBefore returns the last gap that begins before key, or empty strings.
func gapBefore(gaps *btree.Map[string, string], key string) (from, to string) {
	if start, end := gapAfter(gaps, key); end != "" && start < key {
		return start, end
	}
	gaps.Descend(key, func(end, start string) bool {
		from, to = start, end
		return false
	})
	return from, to
}

// gapAfter returns the first gap that ends after key, or empty strings.
func gapAfter(gaps *btree.Map[string, string], key string) (from, to string) {
	gaps.Ascend(key, func(end, start string) bool {
		if end > key {
			from, to = start, end
		}
		return to == ""
	})
	return from, to
}
