package pebblestate

import (
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"
)

// Pebble keeps a tombstone for each deleted key until a compaction, and an iterator steps over each one. A queue would
// pay for all earlier jobs whenever it looks for the next. So a scan records the ranges in which it has found nothing at
// a high cost, and later scans seek past them. These gaps are only a cache: they never change what a scan returns.

// gapOverheadBytes is the memory of a gap or a recent key, without the bytes of the keys.
const gapOverheadBytes = 48

// gapSet holds ranges of database keys that are empty in the state that a new reader sees, and in all changes since.
// Transactions and queries have separate sets, because only transactions see uncommitted deletions. A gapSet is safe for
// concurrent use.
type gapSet struct {
	bytesMax int // limits gapBytes, and also recentBytes
	stepsMin int // the number of an iterator's steps and seeks from which a gap is worth recording

	mu       sync.Mutex
	gaps     btree.Map[string, string] // from the end of each gap to its start; the gaps are disjoint
	gapBytes int

	inserts     uint64   // the number of keys that were created
	visible     uint64   // how many of the inserts a new reader is certain to see
	recent      []string // the latest inserts, oldest first
	recentBytes int
}

// gapView has the gaps of the state that one reader sees.
type gapView struct {
	set     *gapSet
	gaps    *btree.Map[string, string] // nil if there are none
	inserts uint64                     // the reader sees at least this many of the set's inserts
}

// view calls open, which must fix the state that a reader sees, and returns the gaps of that state.
func (s *gapSet) view(open func()) gapView {
	s.mu.Lock()
	defer s.mu.Unlock()
	open()
	v := gapView{set: s, inserts: s.visible}
	if s.gaps.Len() > 0 {
		v.gaps = s.gaps.Copy()
	}
	return v
}

// insert records a new key. Call it before a reader can see the key.
func (s *gapSet) insert(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.split(key)
	s.inserts++
	s.recent = append(s.recent, key)
	for s.recentBytes += len(key) + gapOverheadBytes; s.recentBytes > s.bytesMax; s.recent = s.recent[1:] {
		s.recentBytes -= len(s.recent[0]) + gapOverheadBytes
		s.recent[0] = ""
	}
}

// publish records that new readers see all inserts so far.
func (s *gapSet) publish() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.visible = s.inserts
}

func (s *gapSet) split(key string) {
	if from, to := gapAfter(&s.gaps, key); from <= key && key < to {
		s.remove(from, to)
		s.add(from, key)
		s.add(key+"\x00", to)
	}
}

// add adds a gap that overlaps no other. A full set starts again, and scans then find the gaps that still matter.
func (s *gapSet) add(from, to string) {
	if s.gapBytes > s.bytesMax {
		s.gaps.Clear()
		s.gapBytes = 0
	}
	if from < to {
		s.gaps.Set(to, from)
		s.gapBytes += len(from) + len(to) + gapOverheadBytes
	}
}

func (s *gapSet) remove(from, to string) {
	s.gaps.Delete(to)
	s.gapBytes -= len(from) + len(to) + gapOverheadBytes
}

// gapAfter returns the first gap that ends after key, or empty strings.
func gapAfter(gaps *btree.Map[string, string], key string) (from, to string) {
	if gaps != nil {
		gaps.Ascend(key, func(end, start string) bool {
			if end > key {
				from, to = start, end
			}
			return to == ""
		})
	}
	return from, to
}

// record adds the range [from, to), in which the reader has found nothing, except for the keys that were created since.
func (v gapView) record(from, to string) {
	s := v.set
	s.mu.Lock()
	defer s.mu.Unlock()
	unseen := s.inserts - v.inserts
	if unseen > uint64(len(s.recent)) {
		return
	}
	for start, end := gapAfter(&s.gaps, from); end != "" && start <= to; start, end = gapAfter(&s.gaps, from) {
		s.remove(start, end)
		from, to = min(from, start), max(to, end)
	}
	s.add(from, to)
	for _, key := range s.recent[len(s.recent)-int(unseen):] {
		s.split(key)
	}
}

// walk moves cursor to each key within its bounds, until visit returns false. It skips known gaps, and records new ones.
func (v gapView) walk(cursor *pebble.Iterator, lower, upper []byte, visit func() bool) {
	rest := append([]byte(nil), lower...) // the start of the range after the last visited key
	cost := 0
	recordUpTo := func(key []byte) {
		stats, before := cursor.Stats(), cost
		cost = stats.ForwardStepCount[pebble.InternalIterCall] + stats.ForwardSeekCount[pebble.InterfaceCall]
		if v.set != nil && cost-before >= v.set.stepsMin && cursor.Error() == nil {
			v.record(string(rest), string(key))
		}
	}
	for at := string(lower); at < string(upper); {
		from, to := gapAfter(v.gaps, at)
		var limit []byte
		if to != "" {
			limit = []byte(from)
		}
		state := pebble.IterAtLimit
		if limit == nil || at < from {
			state = cursor.SeekGEWithLimit([]byte(at), limit)
		}
		for ; state == pebble.IterValid; state = cursor.NextWithLimit(limit) {
			recordUpTo(cursor.Key())
			rest = append(append(rest[:0], cursor.Key()...), 0)
			if !visit() {
				return
			}
			if limit != nil && string(rest) >= from { // Seek, because Next would step over all old values of the key.
				break
			}
		}
		if state == pebble.IterExhausted {
			break
		}
		at = max(to, string(rest)) // Pebble may return a key beyond the limit.
	}
	recordUpTo(upper)
}
