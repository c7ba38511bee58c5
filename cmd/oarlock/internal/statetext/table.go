package statetext

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
)

// A Table turns the keys and rows of one page into JSON, and encodes the keys that a user has typed. Replicas number their
// columns differently, so it cannot read the rows of another page. It is not safe for concurrent use.
type Table struct {
	key    []keyPart
	addRow func(*rowWriter) error
	writer *rowWriter
}

var errNotOneTable = errors.New("they do not describe exactly one table")

// NewTable reads the types in a server's response.
func NewTable(page *wire.ClientRows) (*Table, error) {
	t, d := &Table{writer: newRowWriter()}, newDecoder(bytes.NewReader(page.Types))
	t.writer.style = jsonStyle
	var err error
	switch page.Format {
	case wire.RowsOfGo:
		err = t.readGoTypes(d, page.Names)
	case wire.RowsOfPython:
		err = t.readPythonTypes(d, page.Names)
	default:
		err = unknownTypeError(page.Format)
	}
	return t, partError("the types of the rows", err)
}

func (t *Table) readGoTypes(d *decoder, names map[string]string) error {
	tables, err := readGoTables(d, names)
	if err != nil {
		return err
	}
	if len(tables) != 1 {
		return errNotOneTable
	}
	only := slices.Collect(maps.Values(tables))[0]
	t.key, t.addRow = only.key, only.addRow
	return nil
}

func (t *Table) readPythonTypes(d *decoder, names map[string]string) error {
	tables, err := readPythonTables(d)
	if err != nil {
		return err
	}
	if len(tables) != 1 {
		return errNotOneTable
	}
	tables[0].row.shape.names = names
	t.key, t.addRow, t.writer.isPython = tables[0].key, tables[0].row.add, true
	return nil
}

// KeyJSON returns a key, or an array if it has several parts.
func (t *Table) KeyJSON(key []byte) (string, error) {
	texts, rest, err := readKey(jsonStyle, key, t.key)
	switch {
	case err != nil:
		return "", err
	case len(rest) > 0:
		return "", errLongKey
	case len(texts) == 1:
		return texts[0], nil
	}
	return "[" + strings.Join(texts, ", ") + "]", nil
}

// RowJSON returns a row.
func (t *Table) RowJSON(row []byte) (string, error) {
	w := t.writer
	w.encoded.Reset(row)
	w.line = w.line[:0]
	if err := t.addRow(w); err != nil {
		return "", err
	}
	return string(w.line), w.finish()
}

// EncodeKey encodes the first parts of a key, and reports whether those are all. Each word is the plain text of a part, or
// JSON as KeyJSON returns it.
func (t *Table) EncodeKey(words ...string) (key []byte, isWhole bool, err error) {
	parts, err := t.splitKey(words)
	if err != nil {
		return nil, false, err
	}
	key, err = t.encodeParts(parts)
	return key, len(parts) == len(t.key), err
}

// EncodePrefix is like EncodeKey, but the last of the given parts may be the beginning of a string or of bytes. The matching keys
// begin with first, with last, or with anything between them. The two differ if the word ends within a byte.
func (t *Table) EncodePrefix(word string) (first, last []byte, err error) {
	parts, err := t.splitKey([]string{word})
	if err != nil {
		return nil, nil, err
	}
	end := len(parts) - 1
	if end < 0 || t.key[end].encodePrefix == nil {
		key, err := t.encodeParts(parts)
		return key, key, err
	}
	part, ok := t.key[end].encodePrefix(parts[end])
	if !ok {
		return nil, nil, fmt.Errorf("%q is not the beginning of %s, which the table has in part %d of its keys", parts[end].text, t.key[end].wanted, end+1)
	}
	key, err := t.encodeParts(parts[:end])
	return slices.Concat(key, part.first), slices.Concat(key, part.last), err
}

func (t *Table) encodeParts(parts []keyWord) (key []byte, err error) {
	for i, word := range parts {
		encoded, ok := t.key[i].encode(word.text)
		if !ok {
			return nil, fmt.Errorf("%q is not %s, which the table has in part %d of its keys", word.text, t.key[i].wanted, i+1)
		}
		key = append(key, encoded...)
	}
	return key, nil
}

// splitKey returns the plain text of each part in the words.
func (t *Table) splitKey(words []string) (parts []keyWord, err error) {
	for _, word := range words {
		var elements []json.RawMessage
		if isArray := len(t.key) != 1 && strings.HasPrefix(word, "[") && json.Unmarshal([]byte(word), &elements) == nil; !isArray {
			elements = []json.RawMessage{[]byte(word)}
		}
		for _, element := range elements {
			parts = append(parts, plainPart(element))
		}
	}
	if len(parts) > len(t.key) {
		return nil, fmt.Errorf("the key has %d parts, but the table's keys have %d", len(parts), len(t.key))
	}
	return parts, nil
}

// plainPart returns the content of a string or of bytes in JSON, and any other word as it is.
func plainPart(word []byte) keyWord {
	var text string
	if bytes.HasPrefix(word, []byte(`"`)) && json.Unmarshal(word, &text) == nil {
		return keyWord{text: text}
	}
	var object map[string]string
	if json.Unmarshal(word, &object) == nil {
		digits, hasDigits := object["hex"]
		text, hasText := object["text"]
		data, err := hex.DecodeString(digits)
		isHexadecimal := hasDigits && err == nil
		hasEqualText := len(object) == 2 && hasText && text == string(data)
		switch {
		case isHexadecimal && (len(object) == 1 || hasEqualText):
			return keyWord{string(data), true}
		case hasText && len(object) == 1:
			return keyWord{text, true}
		}
	}
	return keyWord{text: string(word)}
}
