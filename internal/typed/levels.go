package typed

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"

	"github.com/oarlock/oarlock/statemachine"
)

// This file takes a state from one level of rules to another (design/upgrades.md#levels). What the levels differ in is in
// lower_levels.go.

// LevelMax is the last level that has changed how a model treats its state. A state that follows entries rises no further, so
// that older releases can read its snapshots (design/upgrades.md#wrapped-layers).
const LevelMax = 3

// Level returns the level of the rules that the state follows.
func (s *State) Level() uint64 { return s.level }

// FollowsEntries reports whether SetSchema was never called, as inside another state machine or without a server. The state
// then gets its level from FollowLevel, and its snapshots record that level.
func (s *State) FollowsEntries() bool { return !s.isAnnounced }

// FollowLevel sets the level of a state that follows entries.
func (s *State) FollowLevel(level uint64) {
	if level = min(max(level, unannouncedLevelMin), LevelMax); level != s.level {
		s.prepareRise(level)
		s.setLevel(level)
	}
}

// setLevel follows every change of the level or the schema. It derives the rules that depend on them.
func (s *State) setLevel(level uint64) {
	s.level, s.view = level, nil
	s.tables.level = level
	s.markAwaitedFills()
	s.fieldCopy = nil
	if s.isAtomic() {
		s.fieldCopy = newFieldCopy(s.trees.state)
	}
}

// prepareRise reloads the fields if the state is about to reach level 3. It cannot fail, because an error would stop every
// replica, and again after each restart.
func (s *State) prepareRise(level uint64) {
	reachesLevel3 := s.level < level3 && level >= level3
	awaitsFirstSchema := s.items == nil && !s.used // That schema replaces the state.
	if !reachesLevel3 || awaitsFirstSchema {
		return
	}
	if !s.isAsRestored {
		s.reloadForRise()
	}
	s.makeMapsIfEmpty()
}

func (s *State) reloadForRise() {
	used, topics := s.used, s.topics
	s.written = nil // Commands may have removed the data again.
	s.findInactiveWrites()
	if s.unstorable = s.reload(); s.unstorable != nil {
		s.resetInactiveFields()
		s.reloadParts(s.trees.state.root, s.root, nil)
	}
	if topics != nil { // The reload may happen in the middle of a batch, whose marks must still wake their queries.
		*s.topics = *topics
	}
	s.used = used
}

// reloadParts reloads as much as it can of v, which a snapshot cannot keep as a whole. outer has the nodes around it. The
// search ends where a type recurs, because the value may contain itself.
func (s *State) reloadParts(n *node, v reflect.Value, outer []*node) {
	if e := s.snapshotEncoder(); e.usesMethod(n) || slices.Contains(outer, n) {
		return
	}
	outer = append(outer, n)
	reload := func(n *node, part reflect.Value) {
		if s.reloadValue(n, part) != nil {
			s.reloadParts(n, part, outer)
		}
	}
	switch n.kind {
	case reflect.Struct:
		for _, f := range n.stored {
			reload(f.node, f.of(v))
		}
	case reflect.Map:
		copied := reflect.MakeMapWithSize(n.typ, v.Len())
		for key, value := range v.Seq2() {
			element := reflect.New(n.elem.typ).Elem()
			element.Set(value)
			reload(n.elem, element)
			copied.SetMapIndex(key, element)
		}
		v.Set(copied)
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(n.typ, 0, v.Len()), v))
		fallthrough
	case reflect.Array:
		for i := range v.Len() {
			reload(n.elem, v.Index(i))
		}
	}
}

// reloadValue is like reload, for a part of the state. After an error, v is unchanged.
func (s *State) reloadValue(n *node, v reflect.Value) error {
	e := s.snapshotEncoder()
	if err := e.value(n, v); err != nil {
		return err
	}
	d := decoder{reader: reader{data: e.out}}
	s.prepareSnapshotDecoder(&d)
	reloaded := reflect.New(n.typ).Elem()
	if err := d.decode(n, reloaded); err != nil {
		return err
	}
	v.Set(reloaded)
	return nil
}

// levelMark and one byte with the level precede the snapshot of a state that follows entries.
const levelMark = "\xc1oarlock.level"

// atomicBit is set in that byte if the commands were atomic. Such a state has no stored schema that could show it.
const atomicBit = 0x80

// markedSnapshot is a snapshot that records its level.
type markedSnapshot struct {
	statemachine.Snapshot
	level    uint64
	isAtomic bool
}

// WriteTo implements statemachine.Snapshot.
func (m markedSnapshot) WriteTo(w io.Writer) (int64, error) {
	last := byte(m.level)
	if m.isAtomic {
		last |= atomicBit
	}
	n, err := w.Write(append([]byte(levelMark), last))
	if err != nil {
		return int64(n), err
	}
	rest, err := m.Snapshot.WriteTo(w)
	return int64(n) + rest, err
}

// readLevel consumes the mark of a snapshot, if it has one. It returns the level that the state has after the restore.
func (s *State) readLevel(in *bufio.Reader) (uint64, error) {
	start, err := in.Peek(len(levelMark) + 1)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	level := uint64(unannouncedLevelMin)
	if rest, isMarked := bytes.CutPrefix(start, []byte(levelMark)); isMarked {
		if len(rest) == 0 || rest[0]&^atomicBit < level3 {
			return 0, errors.New("oarlock: the snapshot's level is damaged")
		}
		if level = uint64(rest[0] &^ atomicBit); level > LevelMax {
			return 0, fmt.Errorf("oarlock: the snapshot has level %d of oarlock's rules; start a program with a newer release of oarlock", level)
		}
		if wasAtomic := rest[0]&atomicBit != 0; wasAtomic {
			if err := s.codec.missingChoice("the snapshot's commands were atomic"); err != nil {
				return 0, fmt.Errorf("oarlock: %w", err)
			}
		}
		if _, err := in.Discard(len(start)); err != nil {
			return 0, err
		}
	}
	if s.isAnnounced {
		return s.level, nil
	}
	return level, nil
}
