package typed

import (
	"reflect"
	"strings"
)

// Programs add MarshalText to an enum for JSON or for logs. Snapshots and the schema of commands ignore that method, but
// the released schema of a result records it.

// hasLoneEncoder reports whether n is a bool, number or string that has MarshalText or MarshalBinary, and no decoding
// method.
func (n *node) hasLoneEncoder() bool {
	return n.encoder.writesBytes() && n.decoder == noMethod && (n.kind <= reflect.Float64 || n.kind == reflect.String)
}

// isEnum reports whether n has a lone encoding method whose output the type can never decode.
func (n *node) isEnum() bool { return n.hasLoneEncoder() && n.kind != reflect.String }

// adopt reports whether n, which the program describes as ours, can have the active description theirs. If the two differ
// only because the program has added lone encoding methods, adopt disables those, so results equal the older program's.
func (n *node) adopt(ours, theirs string) bool {
	switch {
	case ours == theirs:
		return true
	case n == nil || strings.HasPrefix(ours, "^"):
		return false
	case n.hasLoneEncoder() && theirs == n.kind.String():
		n.encoder = noMethod
		return true
	case n.kind == reflect.Pointer:
		return n.elem.adopt(ours, theirs)
	}
	ourKey, ourElement, isContainer := strings.Cut(ours, "]")
	theirKey, theirElement, _ := strings.Cut(theirs, "]")
	return isContainer && n.key.adopt(strings.TrimPrefix(ourKey, "map["), strings.TrimPrefix(theirKey, "map[")) &&
		n.elem.adopt(ourElement, theirElement)
}
