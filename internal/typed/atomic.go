package typed

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
)

// While atomicItem is active, a command that fails changes nothing (design/transactions.md#the-switch). The item looks like
// a field of the state, because releases without atomic commands stop at an unknown field, but ignore a new kind of item.
// Its name is not an identifier, so no program can have or drop such a field.
const (
	atomicField = "oarlock:atomic"
	atomicItem  = stateRoot + "." + atomicField + " commands"
)

// DeclareAtomic adds atomicItem to the program's schema. It returns an error unless a shallow copy can undo the state.
func (c *Codec) DeclareAtomic() error {
	root := c.empty.Type()
	switch {
	case root.Kind() != reflect.Struct:
		return fmt.Errorf("the state is a %s, whose changes cannot be undone; use a struct with a table", root)
	case methodSetOf(root).any():
		return ownEncodingError(root)
	}
	for f := range root.Fields() {
		hasOwnUndo := isTable(f.Type) || isTimers(f.Type) || f.Type == topicsType
		if !hasOwnUndo && droppedNames(f) == nil && sharesMemory(f.Type) {
			return fmt.Errorf("%s.%s contains a map, a slice or a pointer, whose changes cannot be undone; "+
				"use a table, which may have just one row", root, f.Name)
		}
	}
	c.atomic = true
	return nil
}

// ownEncodingError refuses a state whose fields are not in the schema. Earlier releases would ignore atomicItem there.
func ownEncodingError(root reflect.Type) error {
	return fmt.Errorf("%s has its own encoding, so it cannot have atomic commands; remove the encoding methods", root)
}

// sharesMemory reports whether a change of a value of type t can also change a shallow copy of that value.
func sharesMemory(t reflect.Type) bool {
	return holds(t, func(t reflect.Type) bool {
		return slices.Contains([]reflect.Kind{
			reflect.Map, reflect.Slice, reflect.Pointer, reflect.Interface, reflect.Func, reflect.Chan, reflect.UnsafePointer,
		}, t.Kind())
	})
}

// A fieldCopy undoes the changes to the state's struct. Tables and timers are only references there.
type fieldCopy struct {
	saved reflect.Value
	// The other fields are empty unless the program does not declare atomic commands, but its group has them. They locate
	// the fields for which a shallow copy is not enough.
	cloned  [][]int // active fields, which get a deep copy
	ignored [][]int // inactive fields, whose values are not replicated
}

// fieldCopyUnder returns nil unless a schema makes commands atomic.
func fieldCopyUnder(items []string, state *tree) *fieldCopy {
	if !has(items, atomicItem) {
		return nil
	}
	c := &fieldCopy{saved: reflect.New(state.root.typ).Elem()}
	c.findShared(state.root, nil)
	return c
}

// findShared fills cloned and ignored for the node at the given field index.
func (c *fieldCopy) findShared(n *node, index []int) {
	if n.kind != reflect.Struct || n.path == "" {
		c.cloned = append(c.cloned, index)
		return
	}
	for _, f := range n.listed {
		switch inner := slices.Concat(index, f.index); {
		case f.timers || !sharesMemory(f.typ):
		case f.active:
			c.findShared(f.node, inner)
		default:
			c.ignored = append(c.ignored, inner)
		}
	}
}

func (c *fieldCopy) save(root reflect.Value) {
	c.saved.Set(root)
	for _, index := range c.cloned {
		c.saved.FieldByIndex(index).Set(clone(root.FieldByIndex(index)))
	}
}

func (c *fieldCopy) restore(root reflect.Value) {
	for _, index := range c.ignored { // Half of a big.Int could be an invalid number.
		c.saved.FieldByIndex(index).Set(root.FieldByIndex(index))
	}
	root.Set(c.saved)
}

// Execute runs a command's function, as UseTables does. If commands are atomic, an error leaves the state as it was.
func (s *State) Execute(function func() error) error {
	if s.fieldCopy == nil {
		return s.UseTables(true, function)
	}
	return s.executeAtomically(function)
}

func (s *State) executeAtomically(function func() error) error {
	log := &s.tables.undo
	for _, t := range s.timers {
		t.content().undo = log
	}
	s.fieldCopy.save(s.root)
	log.begin()
	defer log.end()
	err := s.UseTables(true, function)
	if err != nil {
		s.fieldCopy.restore(s.root)
		log.revert()
	}
	return err
}

// Fire is like Execute, for the function of a timer that Expire has passed on. Only a write to a table can fail there. A
// timer has no caller, so Inspect reports that.
func (s *State) Fire(field int, key string, function func()) {
	var nextDue int64
	var isSetAgain bool
	earlyBefore := s.tables.earlyWrites
	err := s.Execute(func() error {
		defer func() { nextDue, isSetAgain = s.timers[field].Due(key) }() // A failed write panics.
		function()
		return nil
	})
	s.tables.earlyTimerWrites += s.tables.earlyWrites - earlyBefore
	if err == nil || s.fieldCopy == nil {
		return
	}
	if isSetAgain { // Otherwise one failure would end a chain of batches.
		s.timers[field].Set(key, nextDue)
	}
	s.undoneTimer = cmp.Or(s.undoneTimer, fmt.Sprintf("the function of the timer %.100q in %s.%s has failed, and was undone: %v",
		key, stateRoot, s.codec.timers[field].stored, err))
}
