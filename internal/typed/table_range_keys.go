package typed

import (
	"iter"
	"reflect"
)

// AtLeast implements oarlock.Range.AtLeast.
func (r Range) AtLeast(key reflect.Value) Range {
	r.low = r.appendKey(nil, key)
	return r
}

// Below implements oarlock.Range.Below.
func (r Range) Below(key reflect.Value) Range {
	r.high = r.appendKey([]byte{}, key) // An empty struct has no bytes, and nil would mean no end.
	return r
}

// Keys implements oarlock.Range.Keys.
func Keys[K comparable, V any](r Range) iter.Seq[K] {
	return func(yield func(K) bool) {
		if r.indexer != nil { // An entry has no row.
			each(r, nil, func(key K, _ V) bool { return yield(key) })
			return
		}
		var key K
		r.eachKey(reflect.ValueOf(&key).Elem(), func() bool { return yield(key) })
	}
}

// eachKey is like each, but decodes only the keys of a table's rows.
func (r Range) eachKey(into reflect.Value, body func() bool) {
	t, span := r.table, r.span(reflect.Value{})
	if t == nil || t.count == 0 || !isBefore(span.From, span.To) {
		return
	}
	t.set.isRunning = true
	writesAtStart := t.writes
	yield := func(_, _ struct{}) bool { return body() }
	for key := range t.tree.Range(span) {
		t.mustRead(decodeKey(key, into))
		if t.writes != writesAtStart && !t.set.loopsYieldOldRows() {
			t.key = append(t.key[:0], key...)
			if t.stored() == nil {
				continue
			}
		}
		if !runBody(t.set, yield, struct{}{}, struct{}{}) {
			break
		}
	}
	t.set.isRunning = false
}

// Count implements oarlock.Range.Count.
func (r Range) Count() (count int) {
	t, span := r.table, r.span(reflect.Value{})
	if t == nil || t.count == 0 || !isBefore(span.From, span.To) {
		return 0
	}
	if r.indexer == nil && len(span.From) == 0 && span.To == nil {
		return t.count
	}
	add := func() bool {
		t.set.giveWay()
		count++
		return true
	}
	t.set.isRunning = true
	if r.indexer != nil {
		t.eachEntry(r.indexer, span, position{}, func(indexEntry) bool { return add() })
	} else {
		t.tree.Range(span)(func(_, _ []byte) bool { return add() })
	}
	t.set.isRunning = false
	return count
}
