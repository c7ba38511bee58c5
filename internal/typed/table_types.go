package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

var handleType = reflect.TypeFor[*table]()

// isTable reports whether the underlying type of t is that of a Table.
func isTable(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t.NumField() == 2 && t.Field(1).Type == handleType
}

func hasTable(t reflect.Type) bool { return reaches(t, isTable, map[reflect.Type]bool{}) }

// tableTypes returns the type arguments of a Table.
func tableTypes(t reflect.Type) (key, row reflect.Type) {
	signature := t.Field(0).Type.Elem()
	return signature.In(0), signature.Out(0)
}

// handleIn returns the only data of the addressable Table v.
func handleIn(v reflect.Value) **table { return (**table)(v.Addr().UnsafePointer()) }

// checkTable returns an error if a Table cannot store its keys or rows.
func checkTable(t reflect.Type, path string) error {
	key, row := tableTypes(t)
	if _, err := describeTableKey(key, path+"'s key"); err != nil {
		return err
	}
	checker := newTypeChecker(row, inRow)
	if err := checker.check(row, path+"'s row"); err != nil {
		return err
	}
	if checker.hasSeen(lacksDescriptor) { // checkAgain does the rest.
		return nil
	}
	r, _ := newRowTree(row, path, nil)
	hasPointer := checker.hasSeen(func(t reflect.Type) bool { return t.Kind() == reflect.Pointer })
	isRecursive := slices.ContainsFunc(r.items, func(item string) bool { return strings.Contains(item, recursionMark) })
	if len(r.items) > itemsMax && (hasPointer || isRecursive) { // Only nodes with a path follow pointers, or limit their nesting.
		return fmt.Errorf("%s has rows of the type %s, which has more than %d paths to fields, too many for a schema; "+
			"split the row, or let the caller encode a part of it into a field of bytes", path, row, itemsMax)
	}
	if reaches(row, hasTimeInKey, map[reflect.Type]bool{}) { // Get returns times in UTC, which would be other keys.
		return fmt.Errorf("%s's row has a map with a time in its key; use the time's UnixNano as the key", path)
	}
	return nil
}

func hasTimeInKey(t reflect.Type) bool { return t.Kind() == reflect.Map && holdsTime(t.Key()) }

func holdsTime(t reflect.Type) bool {
	return t == timeType || t.Kind() == reflect.Array && holdsTime(t.Elem()) ||
		hasField(t, func(f reflect.StructField) bool { return holdsTime(f.Type) })
}

// checkTablesOf returns an error if the empty state has tables, and a snapshot could lose their rows.
func checkTablesOf(empty reflect.Value) error {
	t := empty.Type()
	if !hasField(t, func(f reflect.StructField) bool { return isTable(f.Type) }) {
		return nil
	}
	l := layoutOf(t)
	if methodsOf(t).any() {
		return fmt.Errorf("%s has tables and its own encoding methods, which would leave the rows out of snapshots; remove the methods", t)
	}
	if i := slices.IndexFunc(l.direct, func(f *field) bool { return hasTable(f.typ) }); i >= 0 {
		return fmt.Errorf("%s.%s contains a table, which works only as a field of the state's outermost struct", t, l.direct[i].name)
	}
	for _, f := range l.tables {
		if l.byName[f.name] != nil {
			return fmt.Errorf("%s.%s has the name of an embedded struct's field; give the table another name", t, f.name)
		}
		if handle := *handleIn(f.of(empty)); handle != nil && handle.count > 0 {
			return fmt.Errorf("%s.%s has rows in the empty state; add them in a command or a migration, or with Model.NewWith", t, f.name)
		}
	}
	return nil
}

// describeTableKey returns the schema's text for a key. Unlike in a map's key, the order of fields is part of the type.
func describeTableKey(t reflect.Type, path string) (string, error) {
	switch kind := t.Kind(); {
	case t == timeType:
		return "time", nil
	case kind == reflect.String, kind == reflect.Bool, kind >= reflect.Int && kind <= reflect.Uint64,
		kind == reflect.Float32, kind == reflect.Float64:
		return kind.String(), nil
	case kind == reflect.Array && isBytes(t):
		return fmt.Sprintf("[%d]byte", t.Len()), nil
	case kind != reflect.Struct || hasField(t, func(f reflect.StructField) bool { return !f.IsExported() }):
		return "", fmt.Errorf("%s is a %s, which a table cannot sort; use a string, an integer, a float, a bool, a time.Time, a byte array, "+
			"or a struct with exported fields of those types", path, t)
	}
	var parts []string
	for f := range t.Fields() {
		part, err := describeTableKey(f.Type, path+"."+f.Name)
		if err != nil {
			return "", err
		}
		parts = append(parts, storedName(f)+":"+part)
	}
	return "{" + strings.Join(parts, ",") + "}", nil
}

// newRowTree returns the tree of the rows of the table at path, and the description of their type.
func newRowTree(row reflect.Type, path string, dropped []droppedNumbers) (r *tree, description string) {
	r = &tree{role: stateRoot, isRow: true, pathless: map[reflect.Type]*node{}, messages: newMessageNodes(dropped)}
	r.root, description = r.build(row, path+"[]", reflect.Value{})
	return r, description
}

// buildTables adds the schema items of the tables in the struct n. The node of such a field describes a row.
func (r *tree) buildTables(n *node) {
	for _, f := range n.tables {
		path := n.path + "." + f.name
		key, row := tableTypes(f.typ)
		keyDescription, _ := describeTableKey(key, path) // checkTable has accepted the type.
		rows, rowDescription := newRowTree(row, path, r.messages.dropped)
		f.node, f.description = rows.root, "table["+keyDescription+"]"+rowDescription
		rows.items = append(rows.items, path+" "+f.description)
		r.items, r.tableItems = append(r.items, rows.items...), append(r.tableItems, rows.items...)
		r.listedMessages = append(r.listedMessages, rows.listedMessages...)
	}
}

// fieldOrTable returns the field of a struct with the given stored name, or nil.
func (n *node) fieldOrTable(name string) *field {
	if i := slices.IndexFunc(n.tables, func(f *field) bool { return f.name == name }); i >= 0 {
		return n.tables[i]
	}
	return n.byName[name]
}
