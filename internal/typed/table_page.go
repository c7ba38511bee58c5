package typed

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/rows"
)

// defaultResultBytesMax serves where no server has passed its limit.
const defaultResultBytesMax = 2 << 20

// A Selection is a Range without its types.
type Selection struct {
	table   *table
	indexer *Indexer
	span    rows.Span
	keys    func(encoded []byte, rowKey reflect.Value) bool // decodes an entry's keys, and sets the one of the table
}

// Selection returns the whole range.
func (r Range[K, V]) Selection() Selection {
	s := Selection{table: r.table, indexer: r.indexer, span: r.span(nil), keys: rows.ReadKey}
	if r.indexer != nil {
		s.keys = func(encoded []byte, rowKey reflect.Value) bool {
			var pair struct {
				InIndex K
				InTable V
			}
			isValid := rows.ReadKey(encoded, reflect.ValueOf(&pair).Elem())
			rowKey.Set(reflect.ValueOf(&pair.InTable).Elem())
			return isValid
		}
	}
	return s
}

// A position is an entry of a selection (design/fills.md#pages).
type position struct {
	keys   []byte
	sorted int // the length of the part of keys by which the tree sorts
}

func (p position) cursor() string {
	return base64.RawURLEncoding.EncodeToString(append(binary.AppendUvarint(nil, uint64(p.sorted)), p.keys...))
}

var errBadCursor = errors.New("the cursor is not from a page of this list; pass Next unchanged, or an empty cursor for the first page")

func parseCursor(cursor string) (position, error) {
	data, err := base64.RawURLEncoding.DecodeString(cursor)
	sorted, n := binary.Uvarint(data)
	if err != nil || n <= 0 || sorted > uint64(len(data)-n) {
		return position{}, errBadCursor
	}
	return position{data[n:], int(sorted)}, nil
}

// each yields the entries from a position on, which may be zero. They are valid only during the call.
func (s Selection) each(first position, yield func(position) bool) {
	t, span := s.table, s.span
	if first.keys != nil {
		span = spanFrom(span, first.keys[:first.sorted])
	}
	if t.count == 0 || !isBefore(span.From, span.To) {
		return
	}
	visit := func(p position) bool {
		order := bytes.Compare(p.keys, first.keys)
		isEarlier := span.Backward && order > 0 || !span.Backward && order < 0
		return first.keys != nil && isEarlier || yield(p)
	}
	if s.indexer != nil {
		t.eachEntry(s.indexer, span, func(e indexEntry) bool {
			head, _ := e.split()
			return visit(position{slices.Concat(head, e.tail), len(head)})
		})
		return
	}
	for key := range t.tree.Range(span) {
		if !visit(position{key, len(key)}) {
			return
		}
	}
}

// Page implements oarlock.Table.Page. s may be nil.
func (t *Table[K, V]) Page(s *Selection, cursor string, rowsMax int) (keys []K, found []V, next string, err error) {
	h := t.open()
	if s == nil {
		s = new(t.Range().Selection())
	}
	var key K
	first, err := s.begin(h, cursor, rowsMax, reflect.ValueOf(&key).Elem())
	if err != nil {
		return nil, nil, "", err
	}
	h.set.isRunning = true
	budget := newPageBudget[K, V](h.set)
	s.each(first, func(p position) bool {
		if !s.keys(p.keys, reflect.ValueOf(&key).Elem()) {
			h.mustRead(errors.New("its key has another type"))
		}
		if len(keys) == rowsMax {
			next = p.cursor()
			return false
		}
		data := h.find(reflect.ValueOf(&key).Elem())
		if data == nil { // An impure function has left this entry behind.
			return true
		}
		var row V
		h.mustRead(h.codec.decode(data, reflect.ValueOf(&row).Elem()))
		if fits := budget.take(key, row); !fits && len(keys) > 0 {
			next = p.cursor()
			return false
		}
		keys, found = append(keys, key), append(found, row)
		return true
	})
	h.set.isRunning = false
	return keys, found, next, nil
}

// begin checks the arguments of a page of the table t, and returns its first position.
func (s *Selection) begin(t *table, cursor string, rowsMax int, scratch reflect.Value) (position, error) {
	switch {
	case s.table != t:
		return position{}, errors.New("the range for a page belongs to another table")
	case rowsMax < 1:
		return position{}, fmt.Errorf("a page cannot have %d rows; ask for at least one", rowsMax)
	case cursor == "":
		return position{}, nil
	}
	first, err := parseCursor(cursor)
	if err == nil && !s.keys(first.keys, scratch) {
		err = errBadCursor
	}
	return first, err
}

// A pageBudget counts the bytes that rows take in a result. Its node is nil in a command.
type pageBudget[K comparable, V any] struct {
	node    *node
	pair    *pagePair[K, V]
	encoder encoder
	left    int
}

// pagePair has short names, because they count as bytes.
type pagePair[K comparable, V any] struct {
	K K
	V V
}

var pageNodes sync.Map // the root of a result's tree for each type of pagePair

func newPageBudget[K comparable, V any](set *tableSet) *pageBudget[K, V] {
	b := &pageBudget[K, V]{left: cmp.Or(set.resultBytesMax, defaultResultBytesMax) / 2}
	if isReplicated := set.writable && !set.isLone; isReplicated {
		return b
	}
	typ := reflect.TypeFor[pagePair[K, V]]()
	root, found := pageNodes.Load(typ)
	if !found {
		root, _ = pageNodes.LoadOrStore(typ, new(Codec).newTree(resultRoot, typ, reflect.Value{}, true).root)
	}
	b.node, b.pair = root.(*node), new(pagePair[K, V])
	b.encoder = encoder{format: resultFormat, allowsInvalidText: true, keepsPointers: true}
	return b
}

// take counts a row, and reports whether it fits.
func (b *pageBudget[K, V]) take(key K, row V) bool {
	if b.node == nil {
		return true
	}
	b.pair.K, b.pair.V, b.encoder.out = key, row, b.encoder.out[:0]
	_ = b.encoder.value(b.node, reflect.ValueOf(b.pair).Elem()) // A result with that row fails in the same way, and says why.
	b.left -= len(b.encoder.out)
	return b.left >= 0
}

// LimitResults sets the limit by which pages end.
func (s *State) LimitResults(bytes int) { s.tables.resultBytesMax = bytes }
