package statetext

import (
	"bytes"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// A style is the notation of keys and rows: that of a saved state's text, or JSON.
type style struct {
	isJSON  bool
	isInKey bool // the value is a part of a map's key, which scripts look up by its exact JSON
}

var jsonStyle = style{isJSON: true}

// text returns a string. JSON has no strings that are not UTF-8, so such a one appears as bytes.
func (s style) text(data []byte) string {
	switch {
	case !s.isJSON:
		return stringText(data)
	case !utf8.Valid(data):
		return s.bytes(data)
	}
	return quoteJSON(string(data))
}

func (s style) bytes(data []byte) string {
	switch {
	case !s.isJSON:
		return "b" + stringText(data)
	case isPlainText(data) && !s.isInKey: // The text lets grep find the row.
		return fmt.Sprintf(`{"hex": "%x", "text": %s}`, data, quoteJSON(string(data)))
	}
	return fmt.Sprintf(`{"hex": "%x"}`, data)
}

func isPlainText(data []byte) bool {
	isBinary := func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\r' && r != '\t' }
	return len(data) > 0 && utf8.Valid(data) && !bytes.ContainsFunc(data, isBinary)
}

// word returns a value for which JSON has only strings, such as a date.
func (s style) word(text string) string {
	if s.isJSON {
		return quoteJSON(text)
	}
	return text
}

// label returns the text before the value of a field.
func (s style) label(name string) string { return jsonName(s.text([]byte(name))) + ": " }

func (s style) float(f float64, bits int) string {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return s.word(floatText(f, bits))
	}
	return floatText(f, bits)
}

func (s style) simple(value any) string {
	switch v := value.(type) {
	case nil:
		if s.isJSON {
			return "null"
		}
		return "nil"
	case float32:
		return s.float(float64(v), 32)
	case float64:
		return s.float(v, 64)
	}
	return fmt.Sprint(value)
}

// quoteJSON also escapes the characters that JSON allows, but that a terminal would obey or hide.
func quoteJSON(text string) string {
	var out strings.Builder
	out.WriteByte('"')
	for _, r := range text {
		switch {
		case r == '"', r == '\\', r == '\n', r == '\t':
			out.WriteString(strings.TrimSuffix(strconv.Quote(string(r))[1:], `"`))
		case strconv.IsPrint(r):
			out.WriteRune(r)
		default:
			for _, unit := range utf16.AppendRune(nil, r) {
				fmt.Fprintf(&out, `\u%04x`, unit)
			}
		}
	}
	out.WriteByte('"')
	return out.String()
}
