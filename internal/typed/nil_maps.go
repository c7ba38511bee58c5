package typed

import (
	"reflect"
	"slices"
)

// From level 3, a map that the empty state leaves nil is created, because the first write to it would stop every server.

// makeNilMaps creates the nil maps in the fields of v, whose node is n. It does not look into maps and slices.
func makeNilMaps(n *node, v reflect.Value) {
	switch {
	case n.paired: // Its methods may tell nil from empty.
	case n.kind == reflect.Map && v.IsNil():
		v.Set(reflect.MakeMap(n.typ))
	case n.kind == reflect.Array && !n.bytes && sharesMemory(n.typ):
		for i := range v.Len() {
			makeNilMaps(n.elem, v.Index(i))
		}
	case n.kind == reflect.Struct:
		for _, f := range n.listed {
			makeNilMaps(f.node, f.of(v))
		}
	}
}

// makeAddedMaps is like makeNilMaps, for the fields that are active in next and not in now. Both are nodes of v.
func makeAddedMaps(now, next *node, v reflect.Value) {
	if next.kind != reflect.Struct {
		return
	}
	for _, f := range next.listed {
		wasActive := func(old *field) bool { return old.name == f.name && old.active }
		if i := slices.IndexFunc(now.listed, wasActive); i >= 0 {
			makeAddedMaps(now.listed[i].node, f.node, f.of(v))
		} else if f.active {
			makeNilMaps(f.node, f.of(v))
		}
	}
}

// makeMapsIfEmpty treats an empty state that rises to level 3 like one that begins there. It compares contents, because
// s.used differs between replicas. Any other state keeps its nil maps, because a running program may test for nil.
func (s *State) makeMapsIfEmpty() {
	n := s.trees.state.root
	mayBeEmpty := s.unstorable == nil && !s.tables.hasRows() // An unstorable value may contain itself.
	if mayBeEmpty && hashOf(n, s.root) == hashOf(n, s.codec.empty) {
		makeNilMaps(n, s.root)
		s.setRoot(s.root) // The state may be a map.
	}
}
