package typed

import (
	"cmp"
	"errors"
	"slices"
)

// activate adapts the tables to a schema. It reads rows only if an indexed table loses a field that the program has.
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
	t.codec = next
	if losesField {
		t.set.broken = cmp.Or(t.set.broken, t.buildIndexes(&t.tableContent))
	}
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
