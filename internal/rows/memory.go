package rows

import (
	"bytes"
	"iter"
	"math"
	"sync"
	"sync/atomic"

	"github.com/tidwall/btree"
)

// Memory is the Store that keeps each table in a copy-on-write B-tree.
type Memory struct{}

// NewTree implements Store.
func (Memory) NewTree() Tree {
	less := func(a, b entry) bool { return bytes.Compare(a.key(), b.key()) < 0 }
	return &memoryTree{entries: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

// Err implements Store.
func (Memory) Err() error { return nil }

// LoadBytesMax implements Store. A tree needs as much memory as all its keys anyway, and loads one run much faster than several.
func (Memory) LoadBytesMax() int { return math.MaxInt }

// A memoryTree overwrites a row while nothing reads the tree, and so saves a search (design/tables.md#rows-in-memory).
type memoryTree struct {
	entries *btree.BTreeG[entry]
	loops   int // the number of open loops over entries
	// readers counts the open loops, views and moments, also those of earlier copies of entries, which share its rows. Another
	// goroutine may close a view.
	readers atomic.Int64
	frozen  *frozenTree // what moments read of entries, or nil

	// A command usually reads a row and then writes it.
	last entry          // the latest that was found or set, or zero
	path btree.PathHint // to the latest key that was searched

	cache entryCache
}

func (t *memoryTree) Get(key []byte) ([]byte, bool) {
	if t.last.has(key) {
		return t.last.row(), true
	}
	if slot := t.cache.find(key); slot != nil {
		t.last = slot.entry()
		return t.last.row(), true
	}
	e, found := t.entries.GetHint(probe(key), &t.path)
	if found {
		t.last = e
		t.cache.add(e, t.entries.Len())
	}
	return e.row(), found
}

func (t *memoryTree) Set(key, row []byte) {
	if t.last.has(key) && t.last.suits(row) && t.readers.Load() == 0 {
		t.last.overwrite(row)
		return
	}
	t.last = newEntry(key, row)
	if _, replaced := t.unshared().SetHint(t.last, &t.path); replaced {
		t.cache.replace(t.last)
	}
}

func (t *memoryTree) Delete(key []byte) {
	t.last = entry{}
	t.unshared().DeleteHint(probe(key), &t.path)
	t.cache.remove(key, t.entries.Len())
}

// unshared returns entries that no loop or moment is reading. If each loop took a copy, every later write would copy nodes.
func (t *memoryTree) unshared() *btree.BTreeG[entry] {
	if t.loops > 0 || t.frozen.isRead() {
		t.entries, t.loops, t.frozen = t.entries.Copy(), 0, nil
	}
	return t.entries
}

func (t *memoryTree) Range(span Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) {
		entries := t.entries
		t.loops++
		t.readers.Add(1)
		defer func() {
			t.readers.Add(-1)
			if t.entries == entries {
				t.loops--
			}
		}()
		visitSpan(entries, span, yield)
	}
}

func visitSpan(entries *btree.BTreeG[entry], span Span, yield func(key, row []byte) bool) {
	if span.Backward {
		descend(entries, span, yield)
	} else {
		entries.Ascend(probe(span.From), func(e entry) bool { return !span.endsBefore(e) && yield(e.key(), e.row()) })
	}
}

func (s Span) endsBefore(e entry) bool { return s.To != nil && bytes.Compare(e.key(), s.To) >= 0 }

func descend(entries *btree.BTreeG[entry], span Span, yield func(key, row []byte) bool) {
	visit := func(e entry) bool {
		if span.endsBefore(e) { // Descend includes the key at which it begins.
			return true
		}
		return bytes.Compare(e.key(), span.From) >= 0 && yield(e.key(), e.row())
	}
	if span.To == nil {
		entries.Reverse(visit)
	} else {
		entries.Descend(probe(span.To), visit)
	}
}

func (t *memoryTree) Load(key, row []byte) error {
	t.entries.Load(newEntry(key, row))
	return nil
}

func (*memoryTree) FinishLoad() error { return nil }
func (*memoryTree) Drop()             {}

func (t *memoryTree) View() (View, error) {
	t.readers.Add(1)
	return memoryView{t.entries.Copy(), sync.OnceFunc(func() { t.readers.Add(-1) })}, nil
}

type memoryView struct {
	entries *btree.BTreeG[entry]
	release func()
}

func (v memoryView) Each(visit func(key, row []byte) bool) error {
	v.entries.Scan(func(e entry) bool { return visit(e.key(), e.row()) })
	return nil
}

func (v memoryView) Close() error {
	v.release()
	return nil
}
