package statetext

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
)

type goKind int

const (
	goUntyped goKind = iota // a scalar, or a value with its own encoding
	goTime
	goText // a value that encodes itself as text
	goBytes
	goEnum
	goSlice
	goArray
	goMap
	goStruct
	goMessage // a struct whose fields are named by numbers
	goPointer
)

// goTextMethod describes a goText.
const goTextMethod = "text"

// A goType describes the values at one path in a table's rows (docs/dev/internal-formats.md#rows-of-a-go-table).
type goType struct {
	kind   goKind
	elem   *goType
	length int   // of a goArray
	blank  token // begins the value of a field that a row omits

	fields    []goField      // in the order of the text
	positions map[uint64]int // of the fields, by their numbers

	path  string // of a goEnum
	names map[string]string
}

type goField struct {
	*goType
	name       string
	isNumbered bool // the field belongs to a message, and its name is unknown
}

// A goColumn is a schema item with its number.
type goColumn struct {
	number            uint64
	name, description string
}

// A goSchema builds the types of rows.
type goSchema struct {
	columns map[string][]goColumn // by the path of their struct
	names   map[string]string     // as in wire.ClientRows
	built   map[string]*goType    // by path, without pointers
}

// namesIn returns the names that a schema has for the numbers of messages and enums, in the form of wire.ClientRows.Names.
func namesIn(schema []string) map[string]string {
	names := map[string]string{}
	for _, item := range schema {
		if item, isName := strings.CutPrefix(item, wire.NameItemPrefix); isName {
			path, number, _ := strings.Cut(item, " ")
			parent, name := splitPath(path)
			names[parent+"."+number] = min(name, cmp.Or(names[parent+"."+number], name)) // An enum's value may have aliases.
		}
	}
	return names
}

// enumText returns the name of an enum's value, or else its number. path may be that of a field's elements.
func enumText(s style, names map[string]string, path, number string) string {
	if name := names[strings.TrimSuffix(path, "[]")+"."+number]; name != "" {
		return s.word(name)
	}
	return number
}

// readGoTables reads the numbers in a snapshot, and returns the tables by theirs.
func readGoTables(d *decoder, names map[string]string) (map[uint64]*goTable, error) {
	if _, err := d.number(); err != nil { // the last number
		return nil, err
	}
	schema := goSchema{map[string][]goColumn{}, names, map[string]*goType{}}
	err := d.each(mapToken, func() error {
		item, err := d.text()
		if err != nil {
			return err
		}
		path, description, _ := strings.Cut(item, " ")
		parent, name := splitPath(path)
		number, err := d.number()
		schema.columns[parent] = append(schema.columns[parent], goColumn{number, name, description})
		return err
	})
	if err != nil {
		return nil, err
	}
	tables := map[uint64]*goTable{}
	for _, c := range schema.columns[root] {
		path := root + "." + c.name
		key, row, ok := cutBrackets(c.description, "table")
		if !ok {
			return nil, unknownTypeError(c.description)
		}
		t := &goTable{path: tablePath(path)}
		if t.key, err = goKeyParts(key); err != nil {
			return nil, err
		}
		if t.row, err = schema.build(path+"[]", row, 0); err != nil {
			return nil, err
		}
		tables[c.number] = t
	}
	return tables, nil
}

// splitPath splits the path of a field into the path of its struct or class, and its name.
func splitPath(path string) (parent, name string) {
	dot := strings.LastIndexByte(path, '.')
	return path[:max(dot, 0)], path[dot+1:]
}

func unknownTypeError(description string) error {
	return fmt.Errorf("the type %.100q is unknown; use a newer release of the command oarlock", description)
}

// cutBrackets splits a description of the form PREFIX[INSIDE]AFTER.
func cutBrackets(description, prefix string) (inside, after string, ok bool) {
	description, ok = strings.CutPrefix(description, prefix+"[")
	for i, open := 0, 1; ok && i < len(description); i++ {
		switch description[i] {
		case '[':
			open++
		case ']':
			open--
		}
		if open == 0 {
			return description[:i], description[i+1:], true
		}
	}
	return "", "", false
}

// cutRecursion returns the path of the enclosing type that a description refers to, if it does.
func cutRecursion(description string) (outer string, ok bool) {
	kind, outer, ok := strings.Cut(description, "^")
	return outer, ok && slices.Contains([]string{"", "message", "group"}, kind)
}

func (s goSchema) build(path, description string, depth int) (t *goType, err error) {
	if depth > depthMax {
		return nil, errTooDeep
	}
	description, _, _ = strings.Cut(description, " oneof=")
	if target, isPointer := strings.CutPrefix(description, "*"); isPointer {
		elem, err := s.build(path, target, depth+1)
		return &goType{kind: goPointer, elem: elem, blank: token{kind: simpleToken}}, err
	}
	if outer, isRecursive := cutRecursion(description); isRecursive {
		if t = s.built[outer]; t == nil {
			return nil, unknownTypeError(description)
		}
		return t, nil
	}
	t = &goType{blank: token{kind: simpleToken}}
	s.built[path] = t
	_, mapValue, isMap := cutBrackets(description, "map")
	length, element, isList := cutBrackets(description, "")
	t.length, _ = strconv.Atoi(length) // Only an array has a length.
	switch {
	case description == "struct":
		return t, s.buildFields(t, goStruct, path, depth)
	case description == "message", description == "group":
		return t, s.buildFields(t, goMessage, path, depth)
	case isMap:
		t.kind, element = goMap, mapValue
	case !isList || element == "byte":
		t.path, t.names = path, s.names
		t.describeScalar(description)
		return t, nil
	case length == "":
		t.kind = goSlice
	default:
		t.kind = goArray
	}
	t.elem, err = s.build(path+"[]", element, depth+1)
	return t, err
}

func (t *goType) describeScalar(description string) {
	switch name := strings.TrimRight(description, "0123456789"); {
	case description == "time":
		t.kind, t.blank = goTime, zeroTime
	case description == goTextMethod:
		t.kind = goText
	case description == "[]byte":
		t.kind = goBytes
	case description == "bytes", strings.HasSuffix(description, "]byte"):
		t.blank = token{kind: bytesToken} // addBlank adds the zeros of an array.
	case description == "string":
		t.blank = token{kind: stringToken}
	case description == "bool":
		t.blank.simple = false
	case description == "enum":
		t.kind, t.blank.simple = goEnum, 0
	case name == "float", name == "double":
		t.blank.simple = 0.0
	case slices.Contains([]string{"int", "uint", "uintptr", "sint", "fixed", "sfixed"}, name):
		t.blank.simple = 0
	}
}

func (s goSchema) buildFields(t *goType, kind goKind, path string, depth int) error {
	t.kind, t.blank, t.positions = kind, token{kind: mapToken}, map[uint64]int{}
	nameOf := func(c goColumn) string { return cmp.Or(s.names[path+"."+c.name], c.name) }
	order := func(a, b goColumn) int { return strings.Compare(nameOf(a), nameOf(b)) }
	if kind == goMessage { // Order these by their numbers.
		order = func(a, b goColumn) int { return cmp.Or(len(a.name)-len(b.name), strings.Compare(a.name, b.name)) }
	}
	for i, c := range slices.SortedFunc(slices.Values(s.columns[path]), order) {
		field, err := s.build(path+"."+c.name, c.description, depth+1)
		if err != nil {
			return err
		}
		t.fields, t.positions[c.number] = append(t.fields, goField{field, nameOf(c), kind == goMessage && nameOf(c) == c.name}), i
	}
	return nil
}
