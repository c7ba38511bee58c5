package typed

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// activate adapts the tables to a schema. It reads rows only if a table loses a field that the program has, and that
// field is recursive or the table has an index.
func (s *tableSet) activate(active []string) {
	var codecs []*rowCodec
	codecs, s.numbering = s.codecsUnder(active, s.numbering)
	for i, t := range s.tables {
		switch {
		case codecs[i] == nil:
			t.drop()
		case t.codec == nil:
			t.tableContent = t.newContent(codecs[i])
		default:
			t.changeCodec(codecs[i])
		}
	}
}

// changeCodec adapts an active table to the fields of another schema.
func (t *table) changeCodec(next *rowCodec) {
	// An added field is blank before and after. A removed one turns blank, which may change the row's keys in an index.
	losesField := slices.ContainsFunc(t.codec.columns, func(c *column) bool { return !slices.Contains(next.columns, c) })
	losesNested := slices.ContainsFunc(t.codec.columns, func(c *column) bool { return c.isRecursive() && !slices.Contains(next.columns, c) })
	t.codec = next
	if losesNested {
		t.set.broken = cmp.Or(t.set.broken, t.sumAgain())
	}
	if losesField {
		t.set.broken = cmp.Or(t.set.broken, t.buildIndexes(&t.tableContent))
	}
}

// sumAgain computes the sums from the rows, because the values in a lost recursive field have added to other fields.
func (t *table) sumAgain() error {
	view, err := t.tree.View()
	if err != nil {
		return err
	}
	t.codec.clearSums()
	readErr := view.Each(func(key, row []byte) bool {
		err = cmp.Or(t.codec.add(key, row), t.set.interruption())
		return err == nil
	})
	if err = errors.Join(cmp.Or(readErr, err), view.Close()); err != nil {
		return fmt.Errorf("oarlock: cannot compute the hash of %s: %w", t.path, err)
	}
	return nil
}

func (c *tableContent) drop() {
	if c.tree != nil {
		c.tree.Drop()
	}
	c.dropIndexes()
	*c = tableContent{}
}

// NeedsSchema reports whether the program has a table or declares atomic commands. Neither is active without a schema.
func (s *State) NeedsSchema() bool { return s.HasTables() || s.codec.choice == chosenAtomic }

// requireSchema returns an error if the program needs a schema, but the group has none.
func (s *State) requireSchema() error {
	if s.items != nil || !s.NeedsSchema() {
		return nil
	}
	subject := "a model with tables"
	if !s.HasTables() {
		subject = "an atomic model"
	}
	if s.cannotHaveSchema() {
		return errors.New(subject + " needs a finalized group: run `oarlock upgrade finalize`")
	}
	return errors.New(subject + " needs a schema, but the group has none: `oarlock status` names the cause")
}
