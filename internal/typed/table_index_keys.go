package typed

import (
	"bytes"
	"crypto/sha256"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/internal/rows"
)

// A row can have as many entries as it has bytes, so an entry repeats only the head of a long key of the table, and the
// key's hash. The tail is stored once (design/transactions.md#indexes). No result depends on where keys are cut.
const keyHeadBytes = 256

// The last byte of a stored entry says what precedes it.
const (
	afterWholeKey = iota
	afterHash
)

// An indexEntry is a key in an index, followed by the row's key in the table.
type indexEntry struct {
	stored []byte
	tail   []byte // nil unless the row's key is long
}

// appendStoredKey appends the form that a row's key has in entries.
func appendStoredKey(out, key []byte) []byte {
	if len(key) <= keyHeadBytes {
		return append(append(out, key...), afterWholeKey)
	}
	hash := sha256.Sum256(key)
	return append(append(append(out, key[:keyHeadBytes]...), hash[:]...), afterHash)
}

// tailOf returns nil for a short key.
func tailOf(key []byte) []byte {
	if len(key) <= keyHeadBytes {
		return nil
	}
	return key[keyHeadBytes:]
}

func (e indexEntry) hasLongKey() bool { return e.stored[len(e.stored)-1] == afterHash }

// split returns the entry without its tail, and the hash of the row's key, which is nil if that is short.
func (e indexEntry) split() (head, hash []byte) {
	end := len(e.stored) - 1
	if !e.hasLongKey() {
		return e.stored[:end], nil
	}
	return e.stored[:end-sha256.Size], e.stored[end-sha256.Size : end]
}

// compare sorts like the whole entries, because no head is a prefix of a longer one.
func (e indexEntry) compare(other indexEntry) int {
	head, _ := e.split()
	otherHead, _ := other.split()
	if order := bytes.Compare(head, otherHead); order != 0 {
		return order
	}
	return bytes.Compare(e.tail, other.tail)
}

func (e indexEntry) equal(other indexEntry) bool { return bytes.Equal(e.stored, other.stored) }

// decode sets a struct with a field for each of the two keys.
func (e indexEntry) decode(pair reflect.Value) error {
	whole, _ := e.split()
	if e.tail != nil {
		whole = slices.Concat(whole, e.tail)
	}
	return decodeKey(whole, pair)
}

// tails returns the tree that has a key for each long key of the table: its hash, followed by its tail.
func (t *table) tails() rows.Tree { return t.indexes[len(t.indexers)] }

// findTail returns the tail of a key that the table had when an open loop began. It returns nil for an entry that an impure
// function has left behind.
func (t *table) findTail(hash []byte) []byte {
	if tail, found := t.deletedTails[string(hash)]; found {
		return tail
	}
	for record := range t.tails().Range(rows.Span{From: hash, To: rows.After(hash)}) {
		return bytes.Clone(record[len(hash):])
	}
	return nil
}

// keepTail must precede the deletion of a key of t.tails, because an open loop may still come to that row's entries.
func (t *table) keepTail(record []byte) {
	if t.storedLoops == 0 {
		return
	}
	if t.deletedTails == nil {
		t.deletedTails = map[string][]byte{}
	}
	t.deletedTails[string(record[:sha256.Size])] = bytes.Clone(record[sha256.Size:])
}

// keepAllTails must precede a Clear.
func (t *table) keepAllTails() {
	if t.storedLoops == 0 {
		return
	}
	for record := range t.tails().Range(rows.Span{}) {
		t.keepTail(record)
	}
}

// eachStored yields a span of the tree of an index, as it is now. The tree sorts entries with one head by their hashes, so
// the loop collects those, and sorts them again.
func (t *table) eachStored(index rows.Tree, span rows.Span, yield func(indexEntry) bool) {
	t.storedLoops++
	defer func() {
		t.storedLoops--
		if t.storedLoops == 0 {
			t.deletedTails = nil
		}
	}()
	var tied []indexEntry
	for stored := range index.Range(span) {
		entry := indexEntry{stored: stored}
		if entry.hasLongKey() || tied != nil {
			entry.stored = bytes.Clone(stored) // It is used after other calls of the trees.
		}
		head, hash := entry.split()
		if tied != nil && !bytes.HasPrefix(tied[0].stored, head) {
			if !yieldSorted(tied, span, yield) {
				return
			}
			tied = nil
		}
		if entry.hasLongKey() {
			if entry.tail = t.findTail(hash); entry.tail != nil {
				tied = append(tied, entry)
			}
		} else if !yield(entry) {
			return
		}
	}
	yieldSorted(tied, span, yield)
}

// yieldSorted yields entries in the direction of a span, and reports whether the loop continues.
func yieldSorted(entries []indexEntry, span rows.Span, yield func(indexEntry) bool) bool {
	slices.SortFunc(entries, indexEntry.compare)
	if span.Backward {
		slices.Reverse(entries)
	}
	for _, entry := range entries {
		if !yield(entry) {
			return false
		}
	}
	return true
}
