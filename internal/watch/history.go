package watch

import (
	"bytes"
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/topics"
)

// A change is what one entry has done to one row. Its data never changes.
type change struct {
	index          uint64
	sumBefore      uint64 // that of the table before the entry
	data           []byte // the key, the old row and the new row. A missing row is empty
	keyEnd, oldEnd uint32
}

// changeBytes is the memory of a change beside its data, with the spare capacity of its array.
const changeBytes = 80

func newChange(key, old, row []byte) change {
	return change{data: slices.Concat(key, old, row), keyEnd: uint32(len(key)), oldEnd: uint32(len(key) + len(old))}
}

func (c *change) key() []byte { return c.data[:c.keyEnd] }
func (c *change) old() []byte { return c.data[c.keyEnd:c.oldEnd] }
func (c *change) row() []byte { return c.data[c.oldEnd:] }
func (c *change) bytes() int  { return len(c.data) + changeBytes }

// A History has all changes of one table on one replica by the entries in (floor, applied]. Only the goroutine that executes
// entries may call its methods.
type History struct {
	budget      *Budget
	name        string
	stopWaiting func() bool

	// budget.mu guards these fields, because the writes of other groups evict changes too.
	changes []change // sorted by index and key. Elements are only appended, so a Past needs no copy
	floor   uint64
	bytes   int
	hasLeft bool

	applied uint64
	sum     uint64

	writes       []change // those of the running entry, in their order
	entry, saved entryState

	// Bit n of these sets stands for the topic of a key's first n bytes.
	marked uint64        // what each change marks
	wanted atomic.Uint64 // what readers would like to wait for

	sinceRenewal int    // the bytes that were added since all readers were woken
	topic        []byte // keysTopic, with capacity for a key
}

// entryState describes the writes of the running entry so far.
type entryState struct {
	writes, bytes int
	isLost        bool // the entry has cleared the table, or has changed more than the budget can hold
}

// Record notes a write of the running entry. It copies the bytes. A missing row is empty.
func (h *History) Record(key, old, row []byte) {
	h.entry.bytes += len(key) + len(old) + len(row) + changeBytes
	if h.entry.isLost || h.entry.bytes > h.budget.BytesMax {
		h.entry.isLost = true
		return
	}
	h.writes = append(h.writes, newChange(key, old, row))
	h.entry.writes++
}

// RecordClear notes that the running entry has deleted all rows.
func (h *History) RecordClear() { h.entry.isLost = true }

// Save precedes a function whose writes may be undone.
func (h *History) Save() { h.saved = h.entry }

// Revert forgets the writes since Save, including those that have undone the others.
func (h *History) Revert() {
	h.entry = h.saved
	h.writes = slices.Delete(h.writes, h.entry.writes, len(h.writes))
}

// HasWrites reports whether the running entry needs EndEntry.
func (h *History) HasWrites() bool { return h.entry != entryState{} }

// keptWritesMax is the capacity of the largest buffer that is kept for the next entry.
const keptWritesMax = 1024

// EndEntry adds the writes of an entry to the history, and marks the topics of their readers. sum is the table's new hash.
func (h *History) EndEntry(index, sum uint64, marks *topics.Set) {
	var changes []change
	if !h.entry.isLost {
		changes = merged(h.writes)
	}
	added := 0
	for i := range changes {
		changes[i].index, changes[i].sumBefore = index, h.sum
		added += changes[i].bytes()
		h.mark(changes[i].key(), marks)
	}
	reach := h.add(index, changes, added)
	h.sinceRenewal += added
	// The readers of quiet ranges must move on, before the eviction passes their positions.
	if h.entry.isLost || h.sinceRenewal > reach/renewalShare {
		h.sinceRenewal = 0
		marks.Add(tableTopic(h.name))
	}
	clear(h.writes)
	h.sum, h.entry, h.writes = sum, entryState{}, h.writes[:0]
	if cap(h.writes) > keptWritesMax {
		h.writes = nil
	}
}

// add returns the history's reach.
func (h *History) add(index uint64, changes []change, bytes int) int {
	b := h.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.entry.isLost {
		h.changes, h.floor = nil, index
		b.resize(h, 0)
	}
	h.changes = append(h.changes, changes...)
	b.resize(h, h.bytes+bytes)
	b.evict()
	return b.reach(h)
}

// merged turns writes into one change for each key, in place. It sorts them, because replicas may write in different orders,
// as in a loop over a map.
func merged(writes []change) []change {
	slices.SortStableFunc(writes, func(a, b change) int { return bytes.Compare(a.key(), b.key()) })
	changes := writes[:0]
	for rest := writes; len(rest) > 0; {
		c, count := rest[0], 1
		for count < len(rest) && bytes.Equal(rest[count].key(), c.key()) {
			count++
		}
		if count > 1 {
			c = newChange(c.key(), c.old(), rest[count-1].row())
		}
		if isAddedAndDeleted := len(c.old()) == 0 && len(c.row()) == 0; !isAddedAndDeleted {
			changes = append(changes, c)
		}
		rest = rest[count:]
	}
	return changes
}

// Advance follows each batch of entries.
func (h *History) Advance(applied uint64) {
	h.applied = applied
	h.marked |= h.wanted.Load()
}

// topicKeyBytesMax is the longest beginning of a key that has a topic.
const topicKeyBytesMax = 63

// tableTopic wakes all readers of a table. Its first byte is not UTF-8, so an application hardly has that topic.
func tableTopic(name string) string { return "\xc1" + name }

// keysTopic, followed by some bytes, is the topic of the keys that begin with those.
func keysTopic(name string) string { return tableTopic(name) + " " }

func (h *History) mark(key []byte, marks *topics.Set) {
	start := len(h.topic)
	whole := append(h.topic, key[:min(len(key), topicKeyBytesMax)]...)
	for rest := h.marked; rest != 0; rest &= rest - 1 {
		if end := start + bits.TrailingZeros64(rest); end <= len(whole) {
			marks.AddBytes(whole[:end])
		}
	}
	h.topic = whole[:start]
}
