package typed

import (
	"errors"
	"reflect"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// In a call, a pointer is encoded as its value. If that were nil, the receiver would get a nil pointer
// (design/tables.md#messages-in-calls).

var errPointerToNil = errors.New("a pointer leads to a value that is encoded as nil, so the pointer itself would arrive as nil; " +
	"use a struct with a bool that says whether the value is present")

func (e *encoder) hasWrittenNil(start int) bool {
	return len(e.out) > start && e.out[start] == msgpcode.Nil
}

// replaceNil replaces the nil that was written at start for v, the value of a pointer, with an empty value.
func (e *encoder) replaceNil(n *node, v reflect.Value, start int) error {
	if (n.kind == reflect.Slice || n.kind == reflect.Map) && v.IsNil() {
		empty := reflect.New(n.typ).Elem()
		if n.kind == reflect.Slice {
			makeSlice(empty, 0)
		} else {
			makeMaps(empty)
		}
		e.out = e.out[:start]
		if err := e.value(n, empty); err != nil || !e.hasWrittenNil(start) {
			return err
		}
	}
	if e.usesMethod(n) && n.encoder.writesBytes() { // The method has returned no bytes.
		e.out = append(e.out[:start], emptyBytes...)
		return nil
	}
	return n.inPlace(errPointerToNil)
}
