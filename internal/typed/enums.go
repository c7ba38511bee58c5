package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Programs add MarshalText to an enum for JSON or for logs. Snapshots and commands ignore that method. Results ignore it
// only in a strict model or group, because released programs send the text to callers in other languages.

// hasLoneEncoder reports whether n is a bool, number or string that has MarshalText or MarshalBinary, and no decoding
// method.
func (n *node) hasLoneEncoder() bool {
	return n.encoder.writesBytes() && n.decoder == noMethod && (n.kind <= reflect.Float64 || n.kind == reflect.String)
}

// isEnum reports whether n has a lone encoding method whose output the type can never decode.
func (n *node) isEnum() bool { return n.hasLoneEncoder() && n.kind != reflect.String }

// adopt reports whether n, which the program describes as ours, can have the active description theirs. If the two differ
// only in their use of lone encoding methods, adopt follows theirs, so that all programs return the same results.
func (n *node) adopt(ours, theirs string) bool {
	switch {
	case ours == theirs:
		return true
	case n == nil || n.optional || strings.HasPrefix(ours, recursionMark):
		return false
	case n.hasLoneEncoder() && theirs == n.kind.String():
		n.ignoresEncoder = true
		return true
	case n.ignoresEncoder && theirs == string(n.encoder):
		n.ignoresEncoder = false
		return true
	case n.kind == reflect.Pointer:
		return n.elem.adopt(ours, theirs)
	}
	ourKey, ourElement, isContainer := strings.Cut(ours, "]")
	theirKey, theirElement, _ := strings.Cut(theirs, "]")
	return isContainer && n.key.adopt(strings.TrimPrefix(ourKey, "map["), strings.TrimPrefix(theirKey, "map[")) &&
		n.elem.adopt(ourElement, theirElement)
}

// pendingEnum describes an enum in a result that the program's schema would turn from a number into text, which no caller
// expects. It returns "" if there is none.
func (s *State) pendingEnum() string {
	for _, call := range s.trees.calls {
		for _, n := range call.result.risky {
			if n.isEnum() && n.ignoresEncoder && !call.result.strict {
				return call.result.name + ": " + n.risk
			}
		}
	}
	return ""
}

// explainEnum adds the likely cause to the error of decoding a result that has an enum.
func (r *tree) explainEnum(err error) error {
	if i := slices.IndexFunc(r.risky, (*node).isEnum); i >= 0 && err != nil {
		return fmt.Errorf("%w (%s)", err, r.risky[i].risk)
	}
	return err
}
