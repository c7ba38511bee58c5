package statetext

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

type goKind int

const (
	goUntyped goKind = iota // a scalar, or a value with its own encoding
	goTime
	goBytes
	goSlice
	goArray
	goMap
	goStruct
	goMessage // a struct whose fields are named by numbers
	goPointer
)

// A goType describes the values at one path in a table's rows (design/tables.md#rows).
type goType struct {
	kind   goKind
	elem   *goType
	fields map[uint64]goField // by number
}

type goField struct {
	label string
	*goType
}

// A goColumn is a schema item with its number.
type goColumn struct {
	number            uint64
	name, description string
}

// A goSchema has the columns by the path of their struct.
type goSchema map[string][]goColumn

// readGoTables reads the numbers in a snapshot, and returns the tables by theirs.
func readGoTables(d *decoder) (map[uint64]*goTable, error) {
	if _, err := d.number(); err != nil { // the last number
		return nil, err
	}
	schema := goSchema{}
	err := d.each(mapToken, func() error {
		item, err := d.text()
		if err != nil {
			return err
		}
		path, description, _ := strings.Cut(item, " ")
		parent, name := splitPath(path)
		number, err := d.number()
		schema[parent] = append(schema[parent], goColumn{number, name, description})
		return err
	})
	if err != nil {
		return nil, err
	}
	tables := map[uint64]*goTable{}
	for _, c := range schema[root] {
		path := root + "." + c.name
		key, row, ok := cutBrackets(c.description, "table")
		if !ok {
			return nil, unknownTypeError(c.description)
		}
		t := &goTable{path: tablePath(path)}
		if t.key, err = goKeyReaders(key); err != nil {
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

func (s goSchema) build(path, description string, depth int) (t *goType, err error) {
	if depth > depthMax {
		return nil, errTooDeep
	}
	description, _, _ = strings.Cut(description, " oneof=")
	if target, isPointer := strings.CutPrefix(description, "*"); isPointer {
		elem, err := s.build(path, target, depth+1)
		return &goType{kind: goPointer, elem: elem}, err
	}
	_, mapValue, isMap := cutBrackets(description, "map")
	length, element, isList := cutBrackets(description, "")
	switch {
	case description == "time":
		return &goType{kind: goTime}, nil
	case description == "struct":
		return s.buildStruct(goStruct, path, depth)
	case description == "message", description == "group":
		return s.buildStruct(goMessage, path, depth)
	case isMap:
		t, element = &goType{kind: goMap}, mapValue
	case description == "[]byte":
		return &goType{kind: goBytes}, nil
	case !isList || element == "byte":
		return &goType{kind: goUntyped}, nil
	case length == "":
		t = &goType{kind: goSlice}
	default:
		t = &goType{kind: goArray}
	}
	t.elem, err = s.build(path+"[]", element, depth+1)
	return t, err
}

func (s goSchema) buildStruct(kind goKind, path string, depth int) (*goType, error) {
	t := &goType{kind: kind, fields: map[uint64]goField{}}
	for _, c := range s[path] {
		field, err := s.build(path+"."+c.name, c.description, depth+1)
		if err != nil {
			return nil, err
		}
		label := fieldLabel(c.name)
		if kind == goMessage {
			label = c.name + ": "
		}
		t.fields[c.number] = goField{label, field}
	}
	return t, nil
}

// fieldLabel returns the text before the value of a field.
func fieldLabel(name string) string { return strconv.Quote(name) + ": " }

var zeroTimeText = timeText(firstSecond, 0)

// add adds the next value to the line. It reports whether the value is blank although a row may store it. As for the state
// hash, nil equals empty.
func (t *goType) add(w *rowWriter) (isBlank bool, err error) {
	first, err := w.next()
	if err != nil {
		return false, err
	}
	start := len(w.line)
	switch t.kind {
	case goStruct, goMessage:
		if err := first.require(mapToken); err != nil {
			return false, err
		}
		order := strings.Compare
		if t.kind == goMessage {
			order = compareNumberedFields
		}
		err = w.sortedBy(order, first.length, func(int) error { return t.addField(w) })
		return string(w.line[start:]) == "{}", err
	case goPointer:
		return first.isNil(), t.addPointer(w, first)
	case goMap, goSlice, goArray:
		return t.addElements(w, first)
	case goBytes:
		if first.isNil() {
			first.kind = bytesToken
		}
		return first.kind == bytesToken && len(first.data) == 0, w.untypedFrom(first)
	}
	err = w.untypedFrom(first)
	return t.kind == goTime && string(w.line[start:]) == zeroTimeText, err
}

// compareNumberedFields orders the texts of a message's fields by their numbers.
func compareNumberedFields(a, b string) int {
	return cmp.Or(cmp.Compare(strings.IndexByte(a, ':'), strings.IndexByte(b, ':')), strings.Compare(a, b))
}

// addPointer adds nil, or & and the value, so that a pointer to nil differs from nil.
func (t *goType) addPointer(w *rowWriter, header token) error {
	if header.isNil() {
		w.add("nil")
		return nil
	}
	if header.kind != arrayToken || header.length != 1 {
		return errors.New("a pointer is neither nil nor an array of one value")
	}
	w.add("&")
	_, err := t.elem.add(w)
	return err
}

// addField adds the next field of a struct, unless it is dropped or blank. A row omits most blank fields, but still has a
// struct whose only data is in a dropped field.
func (t *goType) addField(w *rowWriter) error {
	number, err := w.number()
	if err != nil {
		return err
	}
	field, isKnown := t.fields[number]
	if !isKnown {
		return w.skip()
	}
	start := len(w.line)
	w.add(field.label)
	isBlank, err := field.add(w)
	if isBlank {
		w.line = w.line[:start]
	}
	return err
}

func (t *goType) addElements(w *rowWriter, header token) (isBlank bool, err error) {
	kind := arrayToken
	if t.kind == goMap {
		kind = mapToken
	}
	if err := header.require(kind); err != nil && !header.isNil() {
		return false, err
	}
	areAllBlank := true
	element := func() error {
		isBlank, err := t.elem.add(w)
		areAllBlank = areAllBlank && isBlank
		return err
	}
	if t.kind == goMap {
		err = w.sorted(header.length, func(int) error { return w.entry(element) })
	} else {
		err = w.list("[", "]", header.length, func(int) error { return element() })
	}
	return header.length == 0 || t.kind == goArray && areAllBlank, err
}

// goKeyPunctuation matches all of a key's description but the types of its parts, as in {At:time,ID:[2]byte}.
var goKeyPunctuation = regexp.MustCompile(`[^{},:]*:|[{},]`)

// goKeyReaders returns a reader for each part of a key (design/tables.md#keys).
func goKeyReaders(description string) (readers []keyReader, err error) {
	signed := func(b []byte) int64 { return int64(binary.BigEndian.Uint64(b) ^ 1<<63) }
	for part := range strings.FieldsSeq(goKeyPunctuation.ReplaceAllString(description, " ")) {
		var read keyReader
		length, element, _ := cutBrackets(part, "")
		switch size, err := strconv.Atoi(length); {
		case part == "string":
			read = escapedKey(stringText)
		case part == "time":
			read = fixedKey(12, func(b []byte) string { return timeText(signed(b), binary.BigEndian.Uint32(b[8:])) })
		case part == "bool":
			read = fixedKey(1, func(b []byte) string { return strconv.FormatBool(b[0] != 0) })
		case part == "float32":
			read = goFloatKey(32)
		case part == "float64":
			read = goFloatKey(64)
		case strings.HasPrefix(part, "int"):
			read = fixedKey(8, func(b []byte) string { return strconv.FormatInt(signed(b), 10) })
		case strings.HasPrefix(part, "uint"):
			read = fixedKey(8, func(b []byte) string { return strconv.FormatUint(binary.BigEndian.Uint64(b), 10) })
		case element == "byte" && err == nil && size >= 0:
			read = fixedKey(size, bytesText)
		default:
			return nil, unknownTypeError(part)
		}
		readers = append(readers, read)
	}
	return readers, nil
}
