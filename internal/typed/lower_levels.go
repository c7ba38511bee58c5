package typed

import (
	"cmp"
	"reflect"
)

// This file holds the rules of the lower levels, which serve only replays and held groups. Each has a predicate
// that names the old behaviour, and is false at the highest level. No other file decides a result by comparing levels.

const (
	level1 = 1 // the rules of 0.3.0; level 0 has those of 0.2.0
	level2 = 2 // the highest of 0.10.0; a model has the same rules as at level 1
	level3 = 3
	level4 = 4 // only a state that gets a schema reaches it
)

// unannouncedLevelMin is the lowest level of a state that follows entries. Up to 0.10.0, it had these rules in every group.
const unannouncedLevelMin = level2

// Below level 4.

// hidesEditsOfResults reports whether a command's result lacks drop marks, and a field that was renamed without a tag.
func (s *State) hidesEditsOfResults() bool { return s.level < level4 }

// fillsMissMovedRows reports whether a fill that begins now shows commands the stored rows, and also changes those that they write.
func (s *State) fillsMissMovedRows() bool { return s.level < level4 }

// cursorsNameNoList reports whether a page's cursor has only keys, and a command refuses any other.
func (s *tableSet) cursorsNameNoList() bool { return s.level < level4 }

// snapshotsKeepDroppedFields reports whether a snapshot has the bytes of a dropped field until its row is written again.
func (s *tableSet) snapshotsKeepDroppedFields() bool { return s.level < level4 }

// Below level 3.

// omitsLevelMark reports whether a state that follows entries writes the snapshots that 0.10.0 reads.
func (s *State) omitsLevelMark() bool { return s.level < level3 }

func (s *tableSet) isBelowLevel3() bool { return s.currentLevel() < level3 }

// loopsYieldOldRows reports whether a loop yields rows and entries as they were at its start, even if it has deleted them.
func (s *tableSet) loopsYieldOldRows() bool { return s.isBelowLevel3() }

// allowsPrefixOfString reports whether Prefix over a table's whole string key selects that one key instead of failing.
func (s *tableSet) allowsPrefixOfString() bool { return s.isBelowLevel3() }

// storesFlawedMessages reports whether Put drops a message's unknown fields and extensions, and accepts text that is not UTF-8.
func (s *tableSet) storesFlawedMessages() bool { return s.isBelowLevel3() }

// losesResultsWithInvalidText reports whether a command has no result if a message in it has text that is not UTF-8.
func (s *State) losesResultsWithInvalidText() bool { return s.level < level3 }

// losesPointersToNil reports whether a pointer in a command's result arrives as nil if it leads to a nil slice, map or pointer.
func (s *State) losesPointersToNil() bool { return s.level < level3 }

// snapshotsLoseZones reports whether a time outside tables comes back from a snapshot in UTC.
func (s *State) snapshotsLoseZones() bool { return s.level < level3 }

// isAtomicOnlyOnRequest reports whether only a program with Atomic undoes a command.
func (s *State) isAtomicOnlyOnRequest() bool { return s.level < level3 }

// undoesOnlyErrors reports whether an atomic command's panic stops the replica, and its unusable result leaves it executed.
func (s *State) undoesOnlyErrors() bool { return s.level < level3 }

// endsAtomicityUnasked reports whether a program starts although it would end the group's atomicity without NotAtomic.
func endsAtomicityUnasked(level uint64) bool { return level < level3 }

// keepsNilMaps reports whether a map that the empty state leaves nil stays nil.
func (s *State) keepsNilMaps() bool { return s.level < level3 }

// losesFieldsOfResults reports whether a command succeeds although an encoding method has dropped a part of its result.
func (s *State) losesFieldsOfResults() bool { return s.level < level3 }

// keepsEarlyWrites reports whether a command sees what earlier ones wrote to an inactive field of the outermost struct.
func (s *State) keepsEarlyWrites() bool { return s.level < level3 }

// Below level 1.

// decodesAsTheLibrary reports whether commands and snapshots may have numbers out of range, unknown fields, trailing bytes
// and deep nesting.
func (s *State) decodesAsTheLibrary() bool { return s.level < level1 }

// writesUncheckedSnapshots reports whether a snapshot is written even if a type's decoding method would reject it.
func (s *State) writesUncheckedSnapshots() bool { return s.level < level1 }

// cannotHaveSchema reports whether the level is why named commands, tables and atomic commands are not active.
func (s *State) cannotHaveSchema() bool { return s.level < level1 }

// Without a schema, as at level 0.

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
