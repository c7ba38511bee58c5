package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
)

// This file keeps a program from running a state that needs a fill's function which it lacks (design/tables.md#fills).

func fillItem(stored string) string { return stateRoot + "." + stored + " " + fillDescription }

func unfinishedFillError(stored string) error {
	return fmt.Errorf("the fill %s.%s is not finished in this state, and %w; start the program that "+
		"has one, and run `oarlock snapshot` once `oarlock upgrade status` no longer lists the fill", stateRoot, stored, wire.ErrLacksFill)
}

// functionFor returns nil if the program lacks the fill with the given stored name, or its function.
func (c *Codec) functionFor(stored string) *FillField {
	if i := slices.IndexFunc(c.fills, func(f *FillField) bool { return f.stored == stored && f.change != nil }); i >= 0 {
		return c.fills[i]
	}
	return nil
}

// checkPastFills returns an error if a schema with tables is from before a fill that the program can no longer run.
func (c *Codec) checkPastFills(items []string) error {
	hasTables := slices.ContainsFunc(items, func(item string) bool { return strings.Contains(item, " table[") })
	for _, f := range c.fills {
		if f.change == nil && hasTables && !has(items, fillItem(f.stored)) {
			return fmt.Errorf("the state is from before the fill %s.%s, and %w; "+
				"declare one with NewFill, or first run the program that has one", stateRoot, f.stored, wire.ErrLacksFill)
		}
	}
	return nil
}

// checkAddedFills returns an error if an activation would begin a fill that the program cannot run.
func (s *State) checkAddedFills(next []string) error {
	if !s.tables.hasRows() {
		return nil
	}
	for name, description := range parseItems(next)[stateRoot] {
		isAdded := description == fillDescription && !has(s.items, fillItem(name))
		if isAdded && s.codec.functionFor(name) == nil {
			return unfinishedFillError(name)
		}
	}
	return nil
}

// checkRestoredFills checks the fills of a snapshot with rows, whose fields are in root.
func (s *State) checkRestoredFills(root reflect.Value, dropped *droppedData) error {
	if dropped.unfinishedFill != "" {
		return unfinishedFillError(dropped.unfinishedFill)
	}
	for _, f := range s.codec.fills {
		value := fillIn(root.Field(f.index))
		switch {
		case value.Done() || !s.trees.state.root.byName[f.stored].active:
		case f.change == nil:
			return unfinishedFillError(f.stored)
		case value.progress != "":
			p, err := parseProgress(value.progress)
			if err != nil {
				return fmt.Errorf("the fill %s.%s: %w", stateRoot, f.stored, err)
			}
			if p.Table != f.table {
				return unfinishedFillError(f.stored)
			}
		}
	}
	return nil
}
