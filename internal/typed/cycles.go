package typed

import (
	"fmt"
	"reflect"
)

// cycleCheckDepth is the depth from which an encoder looks for cycles, so that ordinary values cost nothing. A cycle
// would also reach stackDepthMax, but only with a gigabyte of stack, and after its data was written as often.
const cycleCheckDepth = 32

var errCycle = fmt.Errorf("%w: the value contains itself", errTooDeep)

// Values with the same identity have the same encoding. If one contains the other, that encoding never ends.
type identity struct {
	node    *node
	address uintptr
}

func identityOf(n *node, v reflect.Value) identity {
	if v.Kind() == reflect.Map { // The values in a map are copied for encoding, so only the map itself recurs.
		return identity{n, v.Pointer()}
	}
	return identity{n, v.UnsafeAddr()}
}

// enter records that v is being written. It returns false if that was already so.
//
//go:noinline
func (e *encoder) enter(n *node, v reflect.Value) bool {
	id := identityOf(n, v)
	if e.ancestors[id] {
		return false
	}
	if e.ancestors == nil {
		e.ancestors = make(map[identity]bool)
	}
	e.ancestors[id] = true
	return true
}

// leave undoes enter. Neither is inlined, because stackDepthMax frames of their caller must fit on the stack.
//
//go:noinline
func (e *encoder) leave(n *node, v reflect.Value) { delete(e.ancestors, identityOf(n, v)) }
