package rows

import (
	"bytes"
	"iter"
	"math"
	"sync"
	"sync/atomic"
)

// Memory is the Store that keeps each table in a copy-on-write B-tree of pages.
type Memory struct{}

// NewTree implements Store.
func (Memory) NewTree() Tree { return &memoryTree{pages: newPageTree()} }

// Err implements Store.
func (Memory) Err() error { return nil }

// LoadBytesMax implements Store. A tree needs as much memory as all its keys anyway, and loads one run much faster than several.
func (Memory) LoadBytesMax() int { return math.MaxInt }

// A memoryTree changes its pages in place, unless a loop, a view or a moment may read them (design/tables.md#rows-in-memory).
type memoryTree struct {
	pages      pageTree
	generation uint64      // only frozen can have a page of this generation
	frozen     *frozenTree // what readers get of pages, or nil
	// readers counts the open loops, views and moments, also those of earlier copies of pages. Another goroutine may end one.
	readers atomic.Int64

	last place // of the latest key, unless records have moved since; a command usually reads a row and then writes it
}

func (t *memoryTree) seek(key []byte) *place {
	if !t.last.has(key) {
		t.last = t.pages.find(key)
	}
	return &t.last
}

func (t *memoryTree) Get(key []byte) ([]byte, bool) { return t.seek(key).row() }

// prepareWrite makes the page of a place the tree's own. If each reader took a copy instead, every later write would copy pages.
func (t *memoryTree) prepareWrite(at *place) (isRead bool) {
	if t.readers.Load() == 0 {
		return false
	}
	if t.frozen.isRead() {
		t.pages, t.frozen = pageTree{t.pages.Copy()}, nil
		t.generation++
	}
	if at.page.generation != t.generation {
		at.page = at.page.clone(t.generation)
		t.pages.Set(at.slot)
	}
	return true
}

func (t *memoryTree) Set(key, row []byte) { t.setAt(t.seek(key), key, row) }

func (t *memoryTree) setAt(at *place, key, row []byte) {
	isRead := t.prepareWrite(at)
	p := at.page
	switch {
	case at.found:
		p.write(at.position, key, row, isRead)
	case at.position == p.len() && p.wouldBeFull(key, row) && p == t.pages.last().page: // Rising keys leave full pages.
		next := newPage(t.generation, len(p.data))
		next.insert(0, key, row)
		t.pages.Set(slotBetween(p.key(p.len()-1), key, next))
	default:
		p.insert(at.position, key, row)
	}
	if p.isFull() {
		t.split(at.slot)
	}
}

func (t *memoryTree) split(s slot) {
	p, middle := s.page, s.page.middle()
	s.page, t.last = joinParts(t.generation, part{p, 0, middle}), place{}
	t.pages.Set(s)
	t.pages.Set(slotBetween(p.key(middle-1), p.key(middle), joinParts(t.generation, part{p, middle, p.len()})))
}

func (t *memoryTree) Delete(key []byte) {
	at := t.seek(key)
	if !at.found {
		return
	}
	t.prepareWrite(at)
	at.page.remove(at.position)
	if at.page.isSparse() {
		t.joinNeighbor(at.slot)
	}
	t.last = place{}
}

// joinNeighbor keeps the number of pages in proportion to their records.
func (t *memoryTree) joinNeighbor(s slot) {
	before, after := t.pages.neighbors(s)
	switch {
	case before.page != nil && s.page.count == 0:
		t.pages.Delete(s)
	case before.page != nil && before.page.fitsWith(s.page):
		t.join(before, s)
	case after.page != nil && after.page.fitsWith(s.page):
		t.join(s, after)
	}
}

func (t *memoryTree) join(left, right slot) {
	left.page = joinParts(t.generation, left.page.whole(), right.page.whole())
	t.pages.Set(left)
	t.pages.Delete(right)
}

func (t *memoryTree) Range(span Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) {
		frozen := t.pin()
		defer frozen.Release()
		frozen.pages.visit(span, yield)
	}
}

// Load needs no search in the first run.
func (t *memoryTree) Load(key, row []byte) error {
	s := t.pages.last()
	if count := s.page.len(); count > 0 && bytes.Compare(key, s.page.key(count-1)) > 0 {
		t.setAt(&place{slot: s, position: count}, key, row)
	} else {
		t.Set(key, row)
	}
	return nil
}

func (*memoryTree) FinishLoad() error { return nil }
func (*memoryTree) Drop()             {}

func (t *memoryTree) View() (View, error) {
	frozen := t.pin()
	return memoryView{frozen.pages, sync.OnceFunc(frozen.Release)}, nil
}

type memoryView struct {
	pages   pageTree
	release func()
}

func (v memoryView) Each(visit func(key, row []byte) bool) error {
	v.pages.visit(Span{}, visit)
	return nil
}

func (v memoryView) Close() error {
	v.release()
	return nil
}
