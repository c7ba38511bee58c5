package typed

import (
	"reflect"
	"slices"
)

// Commands may write to a field that is not active yet, but snapshots omit it and its activation resets it. So readers get
// a view of the state in which the field has its initial value. Resetting the state itself would make later results depend
// on which replica has served a read.

// markInactive sets reachesInactive in the given nodes. It repeats until nothing changes, because types can be recursive.
func markInactive(nodes map[*node]bool) {
	leadsOn := func(f *field) bool { return !f.active || f.node.reachesInactive }
	for changed := true; changed; {
		changed = false
		for n := range nodes {
			if !n.reachesInactive && (n.elem != nil && n.elem.reachesInactive || slices.ContainsFunc(n.listed, leadsOn)) {
				n.reachesInactive, changed = true, true
			}
		}
	}
}

// Read returns the state as a value of the model's state type, with initial values in its inactive fields. The caller
// must not change it.
func (s *State) Read() any {
	n := s.trees.state.root
	if !n.reachesInactive {
		return s.value
	}
	if s.view == nil {
		root := reflect.New(n.typ).Elem()
		root.Set(s.root)
		resetInactive(n, root)
		s.view = s.codec.valueOf(root)
	}
	return s.view
}

// resetInactive initializes the inactive fields in v, a shallow copy of a part of the state. It copies the maps and slices
// on the way to them, so the state does not change.
func resetInactive(n *node, v reflect.Value) {
	switch {
	case !n.reachesInactive:
	case n.kind == reflect.Struct:
		for _, f := range n.listed {
			if f.active {
				resetInactive(f.node, f.of(v))
			} else {
				v.FieldByIndex(f.index).SetZero()
				f.initialize(v)
			}
		}
	case v.Len() == 0:
	case n.kind == reflect.Map:
		copied := reflect.MakeMapWithSize(n.typ, v.Len())
		key, value := reflect.New(n.key.typ).Elem(), reflect.New(n.elem.typ).Elem()
		for entries := v.MapRange(); entries.Next(); {
			key.SetIterKey(entries)
			value.SetIterValue(entries)
			resetInactive(n.elem, value)
			copied.SetMapIndex(key, value)
		}
		v.Set(copied)
	default:
		if n.kind == reflect.Slice {
			v.Set(reflect.AppendSlice(reflect.Zero(n.typ), v))
		}
		for i := range v.Len() {
			resetInactive(n.elem, v.Index(i))
		}
	}
}
