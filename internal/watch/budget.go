// Package watch keeps the recent changes of tables, and reads them from a position (design/tables.md#watches). It knows keys and
// rows only as bytes.
package watch

import (
	"cmp"
	"context"
	"slices"
	"sync"
)

// Progress is what a server reports to a state machine after each batch of entries, and after it has replaced the state.
type Progress struct {
	Index uint64 // the last executed entry
	Time  int64  // the cluster time of that entry
	// IsReplaced is true after a start, a restore, a rollback and an upgrade entry. No change up to Index is known then.
	IsReplaced bool
	Budget     *Budget         // nil without a server, where nothing can be watched
	Running    context.Context // ends when the replica stops
}

// A Budget bounds the histories of all tables of one server. It is safe for concurrent use.
type Budget struct {
	BytesMax int

	mu        sync.Mutex // also guards the fields of a History that say so
	bytes     int
	histories []*History
}

// Start returns an empty history that begins after p.Index. name must differ between the tables of one state, and sum is the
// hash of the table's rows.
func (p *Progress) Start(name string, sum uint64) *History {
	b := p.Budget
	h := &History{budget: b, name: name, floor: p.Index, applied: p.Index, sum: sum, marked: 1, topic: []byte(keysTopic(name))}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.histories = append(b.histories, h)
	h.stopWaiting = context.AfterFunc(p.Running, h.leave)
	return h
}

// Close returns the history's bytes to its budget. Only Past may follow.
func (h *History) Close() {
	if h.stopWaiting() {
		h.leave()
	}
}

// leave keeps the changes, so that the last queries of a stopping replica reset no reader.
func (h *History) leave() {
	b := h.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.histories = slices.DeleteFunc(b.histories, func(other *History) bool { return other == h })
	b.bytes -= h.bytes
	h.hasLeft = true
}

// resize counts more or fewer bytes for a history. The caller holds b.mu.
func (b *Budget) resize(h *History, bytes int) {
	if !h.hasLeft {
		b.bytes += bytes - h.bytes
	}
	h.bytes = bytes
}

// evictedShare is the part of a history that one eviction takes. It is large enough to pay for a copy of the rest.
const evictedShare = 8

// evict shortens the largest histories until all fit, so a busy table cannot displace a quiet one. The caller holds b.mu.
func (b *Budget) evict() {
	for b.bytes > b.BytesMax {
		h := slices.MaxFunc(b.histories, func(x, y *History) int { return cmp.Compare(x.bytes, y.bytes) })
		count, bytes := 0, h.bytes
		for ; bytes >= h.bytes-h.bytes/evictedShare; count++ {
			bytes -= h.changes[count].bytes()
		}
		// Views still read the old array, so it cannot be cleared. Only a copy frees the evicted rows.
		h.floor, h.changes = h.changes[count-1].index, append([]change(nil), h.changes[count:]...)
		b.resize(h, bytes)
	}
}

// reach estimates how many bytes of later changes it takes to evict a change of a history. The caller holds b.mu.
func (b *Budget) reach(h *History) int { return max(h.bytes, b.BytesMax/max(len(b.histories), 1)) }
