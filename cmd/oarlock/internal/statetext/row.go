package statetext

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"
)

// A rowWriter builds the line of one row. Unlike leafText, it gives different values different texts, also 1 and 1.0.
type rowWriter struct {
	*decoder
	encoded *bytes.Reader // the decoder's input
	line    []byte
	depth   int
	style   style
	// isPython means that maps have an order, and that one extension holds big integers. In Go, that extension belongs to
	// the application.
	isPython bool
}

func newRowWriter() *rowWriter {
	encoded := new(bytes.Reader)
	return &rowWriter{decoder: newDecoder(encoded), encoded: encoded}
}

// tablePath returns the beginning of a table's lines, given its path in the schema.
func tablePath(schemaPath string) string {
	return fmt.Sprintf("%s[%q]", root, strings.TrimPrefix(schemaPath, root+"."))
}

// writeRow writes one line. value must add the row to it.
func (w *rowWriter) writeRow(to io.Writer, table string, key []string, row []byte, value func() error) error {
	w.encoded.Reset(row)
	w.line = fmt.Appendf(w.line[:0], "%s[%s] = ", table, strings.Join(key, ", "))
	if err := value(); err != nil {
		return err
	}
	if err := w.finish(); err != nil {
		return err
	}
	w.add("\n")
	_, err := to.Write(w.line)
	return err
}

func (w *rowWriter) add(text string) { w.line = append(w.line, text...) }

// nested calls part for each index, one level deeper.
func (w *rowWriter) nested(length int, part func(i int) error) (err error) {
	if w.depth == depthMax {
		return errTooDeep
	}
	w.depth++
	for i := 0; i < length && err == nil; i++ {
		err = part(i)
	}
	w.depth--
	return err
}

// list adds elements in their stored order, between two brackets.
func (w *rowWriter) list(opening, closing string, length int, element func(i int) error) error {
	w.add(opening)
	err := w.nested(length, func(i int) error {
		if i > 0 {
			w.add(", ")
		}
		return element(i)
	})
	w.add(closing)
	return err
}

// sorted adds the entries of a map or a struct in the order of their texts. An entry may add nothing.
func (w *rowWriter) sorted(length int, entry func(i int) error) error {
	var entries []string
	start := len(w.line)
	err := w.nested(length, func(i int) error {
		err := entry(i)
		if len(w.line) > start {
			entries = append(entries, string(w.line[start:]))
			w.line = w.line[:start]
		}
		return err
	})
	slices.Sort(entries)
	w.add("{" + strings.Join(entries, ", ") + "}")
	return err
}

// mapEntries adds a map. The order of a Python dict is a part of the state, so replicas can differ in it alone.
func (w *rowWriter) mapEntries(length int, value func() error) error {
	entry := func(int) error { return w.entry(value) }
	if w.isPython {
		return w.list("{", "}", length, entry)
	}
	return w.sorted(length, entry)
}

// entry adds the next key of a map, and then its value.
func (w *rowWriter) entry(value func() error) error {
	// Quoting doubles the backslashes of a key, so the keys of maps inside it must not be quoted too.
	start, quotes := len(w.line), w.style.isJSON && !w.style.isInKey
	if quotes {
		w.style.isInKey = true
	}
	err := w.untyped()
	if quotes {
		w.style.isInKey = false
		w.line = append(w.line[:start], jsonName(string(w.line[start:]))...)
	}
	if err != nil {
		return err
	}
	w.add(": ")
	return value()
}

// jsonName turns the JSON of a map's key into a string, unless it is one.
func jsonName(key string) string {
	if strings.HasPrefix(key, `"`) {
		return key
	}
	return quoteJSON(key)
}

// untyped adds the next value, of which the schema has no description.
func (w *rowWriter) untyped() error {
	t, err := w.next()
	if err != nil {
		return err
	}
	return w.untypedFrom(t)
}

// untypedFrom is like untyped, for a value whose first token is read.
func (w *rowWriter) untypedFrom(t token) error {
	switch t.kind {
	case arrayToken:
		return w.list("[", "]", t.length, func(int) error { return w.untyped() })
	case mapToken:
		return w.mapEntries(t.length, w.untyped)
	case tagToken:
		return errTag
	case bytesToken:
		w.add(w.style.bytes(t.data))
	case extensionToken:
		w.add(w.extensionText(t))
	case simpleToken:
		w.add(w.style.simple(t.simple))
	default:
		w.add(w.style.text(t.data))
	}
	return nil
}

func stringText(data []byte) string { return strconv.Quote(string(data)) }

// floatText never returns the text of an integer.
func floatText(f float64, bits int) string {
	size := math.Abs(f)
	if isPlain := size == 0 || size >= 1e-4 && size < 1e16; !isPlain {
		return strconv.FormatFloat(f, 'e', -1, bits)
	}
	text := strconv.FormatFloat(f, 'f', -1, bits)
	if !strings.Contains(text, ".") {
		text += ".0"
	}
	return text
}

const bigIntegerExtension = 0

func (w *rowWriter) extensionText(t token) string {
	switch date, isTime := timestampText(t); {
	case isTime:
		return w.style.word(date)
	case t.extension == bigIntegerExtension && w.isPython:
		return bigInteger(t.data, len(t.data) > 0 && t.data[0] >= 0x80).String()
	case w.style.isJSON:
		return fmt.Sprintf(`{"extension": %d, "hex": "%x"}`, t.extension, t.data)
	}
	return rawExtensionText(t)
}

func rawExtensionText(t token) string { return fmt.Sprintf("extension %d %q", t.extension, t.data) }

// bigInteger decodes big-endian bytes in two's complement.
func bigInteger(data []byte, isNegative bool) *big.Int {
	n := new(big.Int).SetBytes(data)
	if isNegative {
		n.Sub(n, new(big.Int).Lsh(big.NewInt(1), 8*uint(len(data))))
	}
	return n
}
