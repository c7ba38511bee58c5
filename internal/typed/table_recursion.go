package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// This file has what a row needs only if its type contains itself (docs/dev/internal-formats.md#recursive-rows).

// recursionMark precedes the path of an enclosing type in a description.
const recursionMark = "^"

const (
	// These limits decide results, so only a new level can change them.
	nestingMax      = 100
	nestedValuesMax = 1_000_000
	// storedNestingMax only protects the stack in a restore. It is higher, because a new field can make a container nest.
	storedNestingMax = 10_000
)

// nestingRefusal is replicated. So it is one text for both limits, and has no name of a type.
var nestingRefusal = fmt.Sprintf("cannot store a row that contains itself, is nested more than %d levels deep, or has more than %d "+
	"nested values; store its parts as rows", nestingMax, nestedValuesMax)

// rowNesting measures the row that is being encoded.
type rowNesting struct {
	depth, values int
	excess        reflect.Type // that of the values which have exceeded a limit
}

// enter begins the elements of the container n, and reports whether the row is still within the limits. leave must follow it.
func (r *rowNesting) enter(n *node, length int) bool {
	r.depth++
	r.values += length
	isTooDeep := length > 0 && r.depth > nestingMax
	if isTooDeep || r.values > nestedValuesMax {
		r.excess = n.elem.typ
	}
	return r.excess == nil
}

// enterValue is not inlined, because stackDepthMax frames of its caller must fit on the stack.
//
//go:noinline
func (r *rowNesting) enterValue(n *node, v reflect.Value) bool {
	if n.kind == reflect.Pointer {
		return r.enter(n, 1)
	}
	return r.enter(n, v.Len())
}

func (r *rowNesting) leave() { r.depth-- }

// isRecursive reports whether the column's values lead to an enclosing type.
func (c *column) isRecursive() bool { return strings.Contains(c.item, recursionMark) }

// nestedSuffix follows the items of a table in the names of their nested sums. Programs agree on those sums only if they have
// the same recursive fields. It is empty if there are none.
func (c *rowCodec) nestedSuffix() string {
	var items []string
	for _, field := range c.columns[1:] {
		if field.isRecursive() {
			items = append(items, field.item)
		}
	}
	if items == nil {
		return ""
	}
	slices.Sort(items)
	return fmt.Sprintf(" nested=%016x", xxhash.Sum64String(strings.Join(items, "\n")))
}

// hasOnlyPointers reports whether t is like `type P *P`, which leads to no value.
func hasOnlyPointers(t reflect.Type) bool {
	var seen []reflect.Type
	for ; t.Kind() == reflect.Pointer; t = t.Elem() {
		if slices.Contains(seen, t) {
			return true
		}
		seen = append(seen, t)
	}
	return false
}
