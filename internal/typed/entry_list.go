package typed

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
)

// An entryList collects entries of one index, and sorts them.
type entryList struct {
	space []byte // the entries, one after another
	refs  []entryRef
}

// An entryRef locates an entry in entryList.space. It repeats the entry's first bytes, because sorting a million entries
// would otherwise mostly wait for memory.
type entryRef struct {
	high, low  uint64
	start, end int
}

const entryRefBytes = 32

// endEntry makes an entry of the bytes that were appended to l.space from start on.
func (l *entryList) endEntry(start int) {
	var head [16]byte
	copy(head[:], l.space[start:])
	l.refs = append(l.refs, entryRef{binary.BigEndian.Uint64(head[:8]), binary.BigEndian.Uint64(head[8:]), start, len(l.space)})
	l.space, l.refs = doubledIfAlmostFull(l.space), doubledIfAlmostFull(l.refs)
}

// doubledIfAlmostFull forestalls append, which grows a large slice in small steps, and so copies it five times.
func doubledIfAlmostFull[T any](s []T) []T {
	if cap(s)-len(s) < len(s)/16 {
		return slices.Grow(s, len(s))
	}
	return s
}

func (l *entryList) entry(ref entryRef) []byte { return l.space[ref.start:ref.end] }

func (l *entryList) size() int { return len(l.space) + entryRefBytes*len(l.refs) }

func (l *entryList) reset() { l.space, l.refs = l.space[:0], l.refs[:0] }

func (l *entryList) compare(a, b entryRef) int {
	switch {
	case a.high != b.high:
		return cmp.Compare(a.high, b.high)
	case a.low != b.low:
		return cmp.Compare(a.low, b.low)
	}
	return bytes.Compare(l.entry(a), l.entry(b))
}

// sort also removes duplicates, because a function may return a key twice.
func (l *entryList) sort() {
	slices.SortFunc(l.refs, l.compare)
	l.refs = slices.CompactFunc(l.refs, func(a, b entryRef) bool { return l.compare(a, b) == 0 })
}

// all yields the entries. They are valid until the list changes.
func (l *entryList) all(yield func(entry []byte) bool) {
	for _, ref := range l.refs {
		if !yield(l.entry(ref)) {
			return
		}
	}
}

// has reports whether the sorted list has an entry.
func (l *entryList) has(entry []byte) bool {
	_, found := slices.BinarySearchFunc(l.refs, entry, func(ref entryRef, entry []byte) int { return bytes.Compare(l.entry(ref), entry) })
	return found
}
