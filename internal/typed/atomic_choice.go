package typed

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// This file decides whether a command that fails changes nothing (design/tables.md#the-switch).
//
// The items look like a field of the state, because releases without atomic commands stop at an unknown field, but ignore a
// new kind of item. Its name is not an identifier, so no program can have or drop such a field.
const (
	atomicField       = "oarlock:atomic"
	atomicItem        = stateRoot + "." + atomicField + " commands"
	defaultAtomicItem = stateRoot + "." + atomicField + " from level 3"
)

// atomicChoice is what a program has said about its atomicity.
type atomicChoice uint8

const (
	unchosen atomicChoice = iota
	chosenAtomic
	chosenNotAtomic
)

var errBothChoices = errors.New("the model has both Atomic and NotAtomic; remove one")

// DeclareAtomic adds atomicItem to the program's schema. It returns an error unless the schema has the state's fields.
func (c *Codec) DeclareAtomic() error {
	switch root := c.empty.Type(); {
	case c.choice == chosenNotAtomic:
		return errBothChoices
	case root.Kind() != reflect.Struct:
		return fmt.Errorf("the state is a %s, whose changes cannot be undone; use a struct with a table", root)
	case methodSetOf(root).any():
		return ownEncodingError(root)
	}
	c.choice = chosenAtomic
	return nil
}

// DeclareNotAtomic keeps both items out of the program's schema.
func (c *Codec) DeclareNotAtomic() error {
	if c.choice == chosenAtomic {
		return errBothChoices
	}
	c.choice = chosenNotAtomic
	return nil
}

// ownEncodingError refuses a state whose fields are not in the schema. Earlier releases would ignore atomicItem there.
func ownEncodingError(root reflect.Type) error {
	return fmt.Errorf("%s has its own encoding, so it cannot have atomic commands; remove the encoding methods", root)
}

// atomicItems returns the item that the program has, if any. Atomicity cannot be derived from the other items: NotAtomic would
// then need one, which becomes active only after the rise, and commands in between would lose their changes.
func (c *Codec) atomicItems(state *tree) []string {
	root := c.empty.Type()
	hasFields := root.Kind() == reflect.Struct && state.root.path != "" && !methodSetOf(root).any()
	switch {
	case c.choice == chosenAtomic:
		return []string{atomicItem}
	case c.choice == unchosen && hasFields && c.sharedField() == "":
		return []string{defaultAtomicItem}
	}
	return nil
}

// sharedField names the first field of the state that a shallow copy cannot undo, or returns "".
func (c *Codec) sharedField() string {
	root := c.empty.Type()
	if root.Kind() != reflect.Struct {
		return ""
	}
	for f := range root.Fields() {
		hasOwnUndo := isTable(f.Type) || isOwnField(f.Type)
		if !hasOwnUndo && droppedNames(f) == nil && sharesMemory(f.Type) {
			return root.String() + "." + f.Name
		}
	}
	return ""
}

// sharesMemory reports whether a change of a value of type t can also change a shallow copy of that value.
func sharesMemory(t reflect.Type) bool {
	return holds(t, func(t reflect.Type) bool {
		return slices.Contains([]reflect.Kind{
			reflect.Map, reflect.Slice, reflect.Pointer, reflect.Interface, reflect.Func, reflect.Chan, reflect.UnsafePointer,
		}, t.Kind())
	})
}

// missingChoice returns an error if the program has a field that needs a copy, and has not chosen. reason says why it must.
func (c *Codec) missingChoice(reason string) error {
	if c.choice != unchosen {
		return nil
	}
	field := c.sharedField()
	if field == "" {
		return nil
	}
	return fmt.Errorf("%s, but %s has a map, a slice or a pointer, whose changes only a copy can undo; make it a table, or call Atomic "+
		"on the model to copy it for each command, or NotAtomic to keep the changes of a command that fails", reason, field)
}

// checkKeepsAtomicity returns an error if the program would end the atomicity of a schema without having chosen that.
func (c *Codec) checkKeepsAtomicity(items []string) error {
	if !has(items, atomicItem) && !has(items, defaultAtomicItem) {
		return nil
	}
	return c.missingChoice("the group's commands are atomic")
}

// isAtomic reports whether the level and the active schema make commands atomic, whatever the program declares.
func (s *State) isAtomic() bool {
	return has(s.items, atomicItem) || has(s.items, defaultAtomicItem) && !s.isAtomicOnlyOnRequest()
}
