package rows

import (
	"iter"
	"sync/atomic"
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

// Freeze copies nothing. A write copies pages only if the moment is still open then.
func (t *memoryTree) Freeze(at *Moment) Tree {
	frozen := t.pin()
	at.Pins = append(at.Pins, frozen)
	return frozen
}

// pin keeps the current rows readable until a Release.
func (t *memoryTree) pin() *frozenTree {
	if t.frozen == nil {
		t.frozen = &frozenTree{of: t, pages: t.pages}
	}
	t.readers.Add(1)
	t.frozen.pins.Add(1)
	return t.frozen
}

// A frozenTree belongs to one copy of a tree's pages.
type frozenTree struct {
	Tree  // nil, because only Get and Range may be called
	of    *memoryTree
	pages pageTree
	pins  atomic.Int64 // the open ones
}

func (f *frozenTree) isRead() bool { return f != nil && f.pins.Load() > 0 }

func (f *frozenTree) Release() {
	f.pins.Add(-1)
	f.of.readers.Add(-1)
}

func (f *frozenTree) Get(key []byte) ([]byte, bool) {
	at := f.pages.find(key)
	return at.row()
}

func (f *frozenTree) Range(span Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) { f.pages.visit(span, yield) }
}
