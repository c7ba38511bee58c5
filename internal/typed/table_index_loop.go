package typed

import (
	"bytes"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/internal/rows"
)

// An indexLoop keeps a loop over an index current while its body writes to the table (design/tables.md#loops-that-write).
// It derives the entries of changed rows itself, so its result does not depend on whether the program declares the index.
type indexLoop struct {
	table   *table
	indexer *Indexer
	span    rows.Span
	pair    reflect.Value // a struct with a variable for each of the two keys of an entry

	oldRows   map[string][]byte // the changed rows as they were at the start, by key; nil for a new row
	isCleared bool

	deriver *deriver
	// hasTurn says whether the loop has yielded an entry, or will come to it. Any other entry has a turn if its row had it at
	// the start. It is by the row's key and then by the key in the index, because a write can cut an entry.
	hasTurn   map[string]map[string]bool
	postponed []indexEntry // the entries ahead to which rows have moved, in the loop's order
}

// recordRow must precede each change of the row under key. old is nil if there is none.
func (l *indexLoop) recordRow(key, old []byte) {
	if l.oldRows == nil {
		l.oldRows = map[string][]byte{}
	}
	if _, isRecorded := l.oldRows[string(key)]; !isRecorded {
		l.oldRows[string(key)] = bytes.Clone(old)
	}
}

// run passes the current form of the entries that the index had at the start to yield.
func (l *indexLoop) run(yield func(indexEntry) bool) {
	t := l.table
	t.indexLoops = append(t.indexLoops, l)
	defer func() {
		t.indexLoops = slices.DeleteFunc(t.indexLoops, func(other *indexLoop) bool { return other == l })
	}()
	continues := true
	t.eachEntry(l.indexer, l.span, position{}, func(entry indexEntry) bool {
		if len(l.postponed) > 0 {
			entry.stored = bytes.Clone(entry.stored) // The body may call the tree before this entry has its turn.
		}
		continues = l.visitPostponed(entry, yield) && l.visit(entry, yield)
		return continues
	})
	if continues {
		l.visitPostponed(indexEntry{}, yield)
	}
}

// visitPostponed visits the postponed entries before end, or all if end is zero. It reports whether the loop continues.
func (l *indexLoop) visitPostponed(end indexEntry, yield func(indexEntry) bool) bool {
	for len(l.postponed) > 0 && (end.stored == nil || l.compare(l.postponed[0], end) < 0) {
		entry := l.postponed[0]
		l.postponed = l.postponed[1:]
		if !l.visit(entry, yield) {
			return false
		}
	}
	return true
}

// visit gives an entry its turn, and reports whether the loop continues.
func (l *indexLoop) visit(entry indexEntry, yield func(indexEntry) bool) bool {
	if l.isCleared {
		return false
	}
	if l.oldRows == nil {
		return yield(entry)
	}
	switch current := l.successor(entry); {
	case current.stored == nil:
	case l.compare(current, entry) <= 0:
		return yield(current)
	default:
		i, _ := slices.BinarySearchFunc(l.postponed, current, l.compare)
		l.postponed = slices.Insert(l.postponed, i, current)
	}
	return true
}

// successor returns entry if its row still has it. Otherwise the turn passes to the row's first entry without one, or to zero.
func (l *indexLoop) successor(entry indexEntry) indexEntry {
	t := l.table
	t.mustRead(entry.decode(l.pair))
	t.key = rows.AppendKey(t.key[:0], l.pair.Field(1))
	old, isChanged := l.oldRows[string(t.key)]
	if !isChanged {
		return entry
	}
	current := l.entriesOf(t.key, t.stored())
	if l.contains(current, entry) {
		return entry
	}
	if l.hasTurn == nil {
		l.hasTurn = map[string]map[string]bool{}
	}
	turns := l.hasTurn[string(t.key)]
	if turns == nil {
		turns = map[string]bool{}
		l.hasTurn[string(t.key)] = turns
	}
	turns[string(entry.indexKey(len(t.key)))] = false
	original := l.entriesOf(t.key, old)
	for _, candidate := range current {
		indexKey := candidate.indexKey(len(t.key))
		hasTurn, isKnown := turns[string(indexKey)]
		if !isKnown {
			hasTurn = l.contains(original, candidate)
		}
		if !hasTurn {
			turns[string(indexKey)] = true
			return candidate
		}
	}
	return indexEntry{}
}

// entriesOf returns the entries that a row has in the span, in the loop's order. row may be nil.
func (l *indexLoop) entriesOf(key, row []byte) []indexEntry {
	if row == nil {
		return nil
	}
	if l.deriver == nil {
		l.deriver = l.table.newDeriver([]*Indexer{l.indexer})
	}
	entries := l.deriver.appendEntries(nil, key, row, l.span)
	slices.SortFunc(entries, l.compare)
	return entries
}

func (l *indexLoop) contains(sorted []indexEntry, entry indexEntry) bool {
	_, found := slices.BinarySearchFunc(sorted, entry, l.compare)
	return found
}

// compare compares entries in the loop's order.
func (l *indexLoop) compare(a, b indexEntry) int { return a.compareIn(l.span, b) }
