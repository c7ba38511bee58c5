package typed

import (
	"cmp"
	"reflect"
)

// This file holds the behaviour of the lower levels of rules. Level 0 is that of 0.2.0, and level 1 that of 0.3.0.

// isLegacy reports whether the group is not finalized.
func (s *State) isLegacy() bool { return s.level == 0 }

// legacyEmpty returns the empty state of a group without a schema. It passes through the encoding of 0.2.0, even if that
// loses a part of it, because the group's entries were executed without that part. ok is false if 0.2.0 could not have
// started with this state.
func (c *Codec) legacyEmpty() (root reflect.Value, ok bool) {
	old := &State{codec: c, trees: c.whole()}
	if old.trees.state.hasOpaque {
		return root, false
	}
	data, err := encode(releaseFormat, old.trees.state.root, clone(c.empty))
	ok = err == nil && old.Restore(data) == nil
	return old.root, ok
}

// detectLegacyEmpty clears s.used if the state still equals legacyEmpty. The first schema then restores the initial values
// that 0.2.0's encoding lost. It compares contents because Restore sets s.used, which can therefore differ between replicas.
func (s *State) detectLegacyEmpty(next *tree) error {
	if s.items != nil || !s.used || next.hasOpaque {
		return nil
	}
	empty, err := s.codec.NewState()
	if err = cmp.Or(err, empty.SetSchema(0, nil)); err != nil {
		return err
	}
	s.used = hashOf(next.root, s.root) != hashOf(next.root, empty.root)
	return nil
}

// legacyRoot returns the value to encode for the state of a group without a schema.
func (s *State) legacyRoot() reflect.Value {
	n, root := s.trees.state.root, s.root
	switch { // Write nil as an empty value, because 0.2.0 does not restore nil.
	case n.kind == reflect.Slice && root.IsNil():
		root = clone(reflect.MakeSlice(n.typ, 0, 0))
	case n.kind == reflect.Map && root.IsNil():
		root = clone(reflect.MakeMap(n.typ))
	}
	return root
}
