package rows

import (
	"bytes"
	"iter"
	"math"
	"unsafe"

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

// An entry points to a key that is followed by its row. Two slices would triple the memory of the tree's nodes.
type entry struct {
	data               *byte
	keyBytes, rowBytes uint32
}

func newEntry(key, row []byte) entry {
	return entry{unsafe.SliceData(bytes.Join([][]byte{key, row}, nil)), uint32(len(key)), uint32(len(row))}
}

// probe returns an entry for a search, which shares the memory of key.
func probe(key []byte) entry { return entry{data: unsafe.SliceData(key), keyBytes: uint32(len(key))} }

func (e entry) key() []byte { return unsafe.Slice(e.data, e.keyBytes) }
func (e entry) row() []byte { return unsafe.Slice(e.data, e.keyBytes+e.rowBytes)[e.keyBytes:] }

type memoryTree struct {
	entries *btree.BTreeG[entry]
	path    btree.PathHint // to the latest key, because a command usually reads a row and then writes it
	loops   int            // the number of open loops over entries
}

func (t *memoryTree) Get(key []byte) ([]byte, bool) {
	e, found := t.entries.GetHint(probe(key), &t.path)
	return e.row(), found
}

func (t *memoryTree) Set(key, row []byte) { t.unshared().SetHint(newEntry(key, row), &t.path) }
func (t *memoryTree) Delete(key []byte)   { t.unshared().DeleteHint(probe(key), &t.path) }

// unshared returns entries that no loop is reading. If each loop took a copy, every later write would copy nodes.
func (t *memoryTree) unshared() *btree.BTreeG[entry] {
	if t.loops > 0 {
		t.entries, t.loops = t.entries.Copy(), 0
	}
	return t.entries
}

func (t *memoryTree) Range(span Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) {
		entries := t.entries
		t.loops++
		defer func() {
			if t.entries == entries {
				t.loops--
			}
		}()
		if span.Backward {
			descend(entries, span, yield)
		} else {
			entries.Ascend(probe(span.From), func(e entry) bool { return !span.endsBefore(e) && yield(e.key(), e.row()) })
		}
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

func (*memoryTree) FinishLoad() error     { return nil }
func (t *memoryTree) View() (View, error) { return memoryView{t.entries.Copy()}, nil }
func (*memoryTree) Drop()                 {}

type memoryView struct{ entries *btree.BTreeG[entry] }

func (v memoryView) Each(visit func(key, row []byte) bool) error {
	v.entries.Scan(func(e entry) bool { return visit(e.key(), e.row()) })
	return nil
}

func (memoryView) Close() error { return nil }
