package typed

import (
	"bytes"
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/wire"
)

// TableSizes returns the sizes of the active tables, sorted by their names in the program.
func (s *State) TableSizes() (sizes []wire.TableSize) {
	for _, t := range s.tables.tables {
		if t.codec != nil {
			sizes = append(sizes, wire.TableSize{Name: t.field.nameIn(s.root.Type()), Rows: uint64(t.count), Bytes: uint64(t.bytes)})
		}
	}
	slices.SortFunc(sizes, func(a, b wire.TableSize) int { return cmp.Compare(a.Name, b.Name) })
	return sizes
}

// nameIn returns the name that the program has for a field of a struct or a message. It may differ from the stored one.
func (f *field) nameIn(owner reflect.Type) string {
	if f.proto != nil {
		return string(f.proto.descriptor.Name())
	}
	return owner.FieldByIndex(f.index).Name
}

// activeTable returns the table that has a name in the program, or nil.
func (s *State) activeTable(name string) *table {
	for _, t := range s.tables.tables {
		if t.codec != nil && t.field.nameIn(s.root.Type()) == name {
			return t
		}
	}
	return nil
}

// StoredRows copies rows for an operator, without decoding them.
func (s *State) StoredRows(r wire.RowsRequest) wire.ClientRows {
	page := wire.ClientRows{Format: wire.RowsOfGo}
	t := s.activeTable(r.Table)
	if t == nil {
		page.Tables = s.TableSizes()
		return page
	}
	own := numbering{s.tables.numbering.last, maps.Clone(s.tables.numbering.columns)}
	maps.DeleteFunc(own.columns, func(item string, _ *column) bool { return item != t.item() && !strings.HasPrefix(item, t.path+"[]") })
	page.Types, page.Names = own.encode(), map[string]string{}
	addNames(page.Names, t.codec.root, map[*node]bool{})
	span, size := rows.Span{From: r.From}, 0
	if len(r.To) > 0 {
		span.To = r.To
	}
	if !isBefore(span.From, span.To) {
		return page
	}
	for key, row := range t.tree.Range(span) {
		if uint64(len(page.Rows)) == r.Limit || size >= wire.PageBytes {
			page.Next = bytes.Clone(key)
			break
		}
		page.Keys, page.Rows = append(page.Keys, append([]byte{}, key...)), append(page.Rows, bytes.Clone(row))
		size += len(key) + len(row)
	}
	return page
}

// addNames adds wire.ClientRows.Names for a node of a row, and for those below it.
func addNames(names map[string]string, n *node, seen map[*node]bool) {
	if n == nil || n.path == "" || seen[n] {
		return
	}
	seen[n] = true
	addNames(names, n.elem, seen)
	for _, f := range n.stored {
		path := n.path + "." + f.name
		if name := f.nameIn(n.typ); name != f.name {
			names[path] = name
		}
		if f.proto != nil && f.proto.values != nil {
			for name, number := range f.proto.values.numbers() {
				// Choose the least of several aliases, so that all servers agree.
				names[path+"."+number] = min(name, cmp.Or(names[path+"."+number], name))
			}
		}
		addNames(names, f.node, seen)
	}
}

// CommandNames returns the name of each command by its Call. That of Unnamed is empty.
func (c *Codec) CommandNames() map[Call]string {
	names := map[Call]string{}
	for call, s := range c.calls {
		if s.kind == commandRoot {
			names[Call(call)] = s.name
		}
	}
	return names
}

// IsRefusal reports whether the result of EncodeAnswer is a refusal.
func IsRefusal(answer []byte) bool {
	return len(answer) < len(successHead) || string(answer[:len(successHead)]) != successHead
}
