package rows

import (
	"iter"
	"sync/atomic"

	"github.com/tidwall/btree"
)

// A Moment keeps the trees that were frozen together readable. Its zero value has none.
type Moment struct {
	// Pins are added by Tree.Freeze. The trees of one store may share a pin.
	Pins []Pin
}

// A Pin keeps a store from overwriting or freeing rows.
type Pin interface {
	// Release is called once, on any goroutine. Store.Err reports a failure.
	Release()
}

// Close ends the use of the frozen trees. Call it once, on any goroutine.
func (m *Moment) Close() {
	for _, pin := range m.Pins {
		pin.Release()
	}
}

// Freeze copies nothing. A write copies nodes only if a moment is still open then.
func (t *memoryTree) Freeze(at *Moment) Tree {
	if t.frozen == nil {
		t.frozen = &frozenTree{of: t, entries: t.entries}
	}
	t.readers.Add(1)
	t.frozen.moments.Add(1)
	at.Pins = append(at.Pins, t.frozen)
	return t.frozen
}

// A frozenTree belongs to one copy of a tree's entries. It cannot use the tree's cache, which follows the writes.
type frozenTree struct {
	Tree    // nil, because only Get and Range may be called
	of      *memoryTree
	entries *btree.BTreeG[entry]
	moments atomic.Int64 // the open ones
}

func (f *frozenTree) isRead() bool { return f != nil && f.moments.Load() > 0 }

func (f *frozenTree) Release() {
	f.moments.Add(-1)
	f.of.readers.Add(-1)
}

func (f *frozenTree) Get(key []byte) ([]byte, bool) {
	e, found := f.entries.Get(probe(key))
	return e.row(), found
}

func (f *frozenTree) Range(span Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) { visitSpan(f.entries, span, yield) }
}
