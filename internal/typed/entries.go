package typed

import "reflect"

// The order of a map's entries is unrelated to where their strings are in memory, so a walk of a large map would wait for
// each string in turn. Touching the strings of many entries in a tight loop lets the processor fetch them at once
// (design/upgrades.md#models).
const (
	batchEntries       = 128
	batchedEntriesMin  = 8 * batchEntries // A smaller map would not repay the allocation of a batch.
	touchedElementsMax = 4                // for each slice
)

// mapEntries iterates over a map. It is not a function with a callback, whose frames would be on the stack for each level of
// a recursive type (see stackDepthMax).
type mapEntries struct {
	key, value reflect.Value // addressable copies of the current entry
	iterator   reflect.MapIter
	batch      *batch // nil if the entries are copied one by one
}

// start prepares the iteration over the map v.
func (m *mapEntries) start(n *node, v reflect.Value) {
	m.iterator.Reset(v)
	if v.Len() >= batchedEntriesMin {
		m.batch = newBatch(n)
	}
	if m.batch == nil {
		m.key, m.value = reflect.New(n.key.typ).Elem(), reflect.New(n.elem.typ).Elem()
	}
}

// next advances to the next entry. It returns false if there is none, and must then not be called again.
func (m *mapEntries) next() bool {
	b := m.batch
	if b == nil {
		return copyNext(&m.iterator, m.key, m.value)
	}
	if b.at == batchEntries {
		b.fill(&m.iterator)
	}
	if b.at == b.count {
		return false
	}
	m.key, m.value = b.keys[b.at], b.values[b.at]
	b.at++
	return true
}

func copyNext(from *reflect.MapIter, key, value reflect.Value) bool {
	if !from.Next() {
		return false
	}
	key.SetIterKey(from)
	value.SetIterValue(from)
	return true
}

// A batch holds copies of consecutive entries of a map.
type batch struct {
	keys, values [batchEntries]reflect.Value
	at, count    int        // the entries from at to count have not been visited
	direct       references // in keys and values
	nested       references // in the first elements of direct.slices
}

// newBatch returns nil if the entries of the map n lead to no strings.
func newBatch(n *node) *batch {
	b := &batch{at: batchEntries}
	for i := range batchEntries {
		b.keys[i], b.values[i] = reflect.New(n.key.typ).Elem(), reflect.New(n.elem.typ).Elem()
		b.direct.add(n.key, b.keys[i])
		b.direct.add(n.elem, b.values[i])
		if b.direct.strings == nil && b.direct.slices == nil {
			return nil
		}
	}
	return b
}

func (b *batch) fill(from *reflect.MapIter) {
	b.at, b.count = 0, 0
	for b.count < batchEntries && copyNext(from, b.keys[b.count], b.values[b.count]) {
		b.count++
	}
	touch(b.direct.strings)
	b.nested = references{b.nested.strings[:0], b.nested.slices[:0]}
	for _, s := range b.direct.slices {
		for i := range min(s.value.Len(), touchedElementsMax) {
			b.nested.add(s.element, s.value.Index(i))
		}
	}
	touch(b.nested.strings)
}

// references lists variables whose content is elsewhere in memory.
type references struct {
	strings []reflect.Value
	slices  []sliceVariable
}

type sliceVariable struct {
	element *node
	value   reflect.Value
}

// add lists the strings in v, and the slices that may hold more. It does not read their content.
func (r *references) add(n *node, v reflect.Value) {
	switch {
	case n.kind == reflect.String:
		r.strings = append(r.strings, v)
	case n.kind == reflect.Slice && n.elem != nil && (n.elem.kind == reflect.String || n.elem.kind == reflect.Struct):
		r.slices = append(r.slices, sliceVariable{n.elem, v})
	case n.kind == reflect.Struct:
		for _, f := range n.stored {
			if !f.behindPointer {
				r.add(f.node, f.of(v))
			}
		}
	}
}

// touch reads both ends of each string. The result only keeps the compiler from removing the reads.
//
//go:noinline
func touch(strings []reflect.Value) (sum byte) {
	for _, v := range strings {
		if s := v.String(); s != "" {
			sum += s[0] + s[len(s)-1]
		}
	}
	return sum
}
