package statetext

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"
	"strings"
)

// fieldsSetName is the column in which a pydantic model has a bit for each column that was set explicitly.
const fieldsSetName = "PydanticFieldsSet__"

// A pythonShape describes the rows of one table (design/python.md#columns).
type pythonShape struct {
	kinds   map[string]string         // by path
	columns map[string][]pythonColumn // by the path of their class, in their stored order
	names   map[string]string         // as in wire.ClientRows; may be nil
}

type pythonColumn struct {
	name     string
	fallback []byte // the encoded value in a row that ends before this column, or nil
}

// A pythonType describes the values at one path in a table's rows.
type pythonType struct {
	shape      *pythonShape
	path, kind string
}

// readPythonTables reads the head of a snapshot.
func readPythonTables(d *decoder) (tables []*pythonTable, err error) {
	err = d.each(mapToken, func() error {
		t, err := readPythonTable(d)
		tables = append(tables, t)
		return err
	})
	if err != nil {
		return nil, err
	}
	return tables, d.finish()
}

// readPythonTable reads a path, and then [ITEMS, COLUMNS, COUNT, SUM].
func readPythonTable(d *decoder) (*pythonTable, error) {
	path, err := d.text()
	if err != nil {
		return nil, err
	}
	if _, err := d.expect(arrayToken); err != nil {
		return nil, err
	}
	shape := &pythonShape{kinds: map[string]string{}, columns: map[string][]pythonColumn{}}
	if err := d.each(arrayToken, func() error { return shape.readItem(d) }); err != nil {
		return nil, err
	}
	if err := d.each(mapToken, func() error { return shape.readColumn(d) }); err != nil {
		return nil, err
	}
	t := &pythonTable{path: tablePath(path), row: shape.typeAt(path + "[]")}
	if t.count, err = d.number(); err != nil {
		return nil, err
	}
	if t.key, err = pythonKeyParts(shape.kinds[path]); err != nil {
		return nil, err
	}
	return t, d.skip()
}

func (s *pythonShape) readItem(d *decoder) error {
	item, err := d.text()
	space := strings.LastIndexByte(item, ' ')
	if fact := item[space+1:]; space > 0 && fact != "optional" && !strings.Contains(fact, "=") {
		s.kinds[item[:space]] = fact
	}
	return err
}

func (s *pythonShape) readColumn(d *decoder) error {
	path, err := d.text()
	if err != nil {
		return err
	}
	fallback, err := d.next()
	parent, name := splitPath(path)
	s.columns[parent] = append(s.columns[parent], pythonColumn{name, bytes.Clone(fallback.data)})
	return err
}

func (s *pythonShape) typeAt(path string) *pythonType {
	if ending, isRecursion := strings.CutPrefix(s.kinds[path], "recursive:"); isRecursion {
		path = strings.TrimSuffix(path, ending)
	}
	return &pythonType{s, path, s.kinds[path]}
}

// inner returns the type whose path continues that of t.
func (t *pythonType) inner(ending string) *pythonType { return t.shape.typeAt(t.path + ending) }

// add adds the next value to the line.
func (t *pythonType) add(w *rowWriter) error {
	first, err := w.next()
	if err != nil {
		return err
	}
	element := func() error { return t.inner("[]").add(w) }
	switch {
	case t.kind == "":
		return fmt.Errorf("%q has no type", t.path)
	case t.kind == "any" || first.kind != arrayToken && first.kind != mapToken:
		return w.untypedFrom(first)
	case first.kind == mapToken:
		return w.mapEntries(first.length, element)
	case t.kind == "list" || t.kind == "tuple[...]":
		return w.list("[", "]", first.length, func(int) error { return element() })
	case strings.HasPrefix(t.kind, "tuple["):
		return w.list("[", "]", first.length, func(i int) error { return t.inner("[" + strconv.Itoa(i) + "]").add(w) })
	case t.kind == "deque" && first.length > 0:
		return t.addDeque(w, first.length)
	case t.kind == "union" && first.length == 2:
		return t.addMember(w)
	case t.kind == "object" || t.kind == "BaseModel" || t.kind == "NamedTuple":
		return t.addColumns(w, first.length)
	}
	return fmt.Errorf("%q has the type %q, but holds an array of %d", t.path, t.kind, first.length)
}

func (t *pythonType) addDeque(w *rowWriter, length int) error {
	element := func(int) error { return t.inner("[]").add(w) }
	if w.style.isJSON { // It has no place for the maximum length.
		if err := w.skip(); err != nil {
			return err
		}
		return w.list("[", "]", length-1, element)
	}
	w.add("deque(maxlen=")
	if err := w.untyped(); err != nil {
		return err
	}
	return w.list(", [", "])", length-1, element)
}

// addMember adds a value of a union, with the name of its class.
func (t *pythonType) addMember(w *rowWriter) error {
	name, err := w.text()
	if err != nil {
		return err
	}
	opening, closing := name+"(", ")"
	if w.style.isJSON {
		opening, closing = "{"+w.style.label(name), "}"
	}
	return w.list(opening, closing, 1, func(int) error { return t.inner("|" + name).add(w) })
}

// addColumns adds an object, of which the row has the first columns.
func (t *pythonType) addColumns(w *rowWriter, stored int) error {
	columns := t.shape.columns[t.path]
	if stored > len(columns) {
		return fmt.Errorf("%q has %d fields instead of %d", t.path, stored, len(columns))
	}
	return w.sorted(len(columns), func(i int) error {
		c := columns[i]
		if i >= stored {
			// Read the column's recorded default, and then continue with the row.
			row := *w.encoded
			w.encoded.Reset(c.fallback)
			defer func() { *w.encoded = row }()
		}
		isFieldsSet := c.name == fieldsSetName && t.kind == "BaseModel"
		if isFieldsSet && w.style.isJSON {
			return w.skip()
		}
		w.add(w.style.label(cmp.Or(t.shape.names[t.path+"."+c.name], c.name)))
		if isFieldsSet {
			return addFieldsSet(w, columns)
		}
		return t.inner("." + c.name).add(w)
	})
}

// addFieldsSet replaces bits, which depend on the order of the columns, with names.
func addFieldsSet(w *rowWriter, columns []pythonColumn) error {
	t, err := w.next()
	if err != nil {
		return err
	}
	bits, isNumber := new(big.Int).SetString(w.style.simple(t.simple), 10)
	if t.kind == extensionToken { // There are more than 64 columns.
		bits, isNumber = bigInteger(t.data, false), true
	}
	if !isNumber || bits.Sign() < 0 || bits.BitLen() > len(columns) {
		return errors.New("the set fields of a model do not match its columns")
	}
	var names []string
	for i, c := range columns {
		if bits.Bit(i) == 1 {
			names = append(names, strconv.Quote(c.name))
		}
	}
	slices.Sort(names)
	w.add("[" + strings.Join(names, ", ") + "]")
	return nil
}
