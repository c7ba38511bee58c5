package keyspace

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	// objectBytesMax is large enough for the longest key and value, even if every byte is escaped as \u0000.
	objectBytesMax = 6*(kv.KeyBytesMax+kv.ValueBytesMax) + 1<<10
	objectExample  = `{"key": "name", "value": "text"}`
)

// Line is one JSON line of an export. A key or value that is not valid UTF-8 is stored in the base64 field.
type Line struct {
	Key         *string `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

// NewLine converts a key-value pair to a line of an export.
func NewLine(pair kv.Pair) (l Line) {
	if utf8.Valid(pair.Key) {
		text := string(pair.Key)
		l.Key = &text
	} else {
		l.KeyBase64 = pair.Key
	}
	if utf8.Valid(pair.Value) {
		text := string(pair.Value)
		l.Value = &text
	} else {
		l.ValueBase64 = pair.Value
	}
	return l
}

// ReadPairs calls the callback for every key-value pair in an import file, with the line number at which the pair begins.
// The file is a sequence of objects, which may span lines and may be enclosed in a list.
func ReadPairs(file io.Reader, each func(line int, pair kv.Pair) error) error {
	text, err := decodeText(bufio.NewReader(file))
	if err != nil {
		return err
	}
	s := &objectScanner{from: text, line: 1}
	for {
		line, object, err := s.next()
		var pair kv.Pair
		if err == nil {
			pair, err = parseObject(object)
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
		if err := each(line, pair); err != nil {
			return err
		}
	}
}

// decodeText recognizes the encoding of a file by its first bytes. PowerShell and Notepad can write UTF-16.
func decodeText(file *bufio.Reader) (io.RuneReader, error) {
	head, err := file.Peek(len("oarbkup"))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	switch start := string(head) + "\x01\x01\x01\x01"; {
	case strings.HasPrefix(start, "oarbkup"):
		return nil, errors.New("the file is a backup, not an export; use it with `oarlock rollback`, or start a new cluster from it")
	case start[:4] == "\xff\xfe\x00\x00" || start[:4] == "\x00\x00\xfe\xff":
		return nil, errors.New("the file is in UTF-32; save it as UTF-8")
	case start[:2] == "\xff\xfe" || start[0] != 0 && start[1] == 0:
		return utf16Reader{file, binary.LittleEndian}, nil
	case start[:2] == "\xfe\xff" || start[0] == 0 && start[1] != 0:
		return utf16Reader{file, binary.BigEndian}, nil
	}
	return file, nil
}

// utf16Reader decodes UTF-16, and fails on invalid text. A decoder that substitutes U+FFFD would import a wrong value.
type utf16Reader struct {
	from  io.Reader
	order binary.ByteOrder
}

// ReadRune implements io.RuneReader.
func (u utf16Reader) ReadRune() (rune, int, error) {
	var units [4]byte
	_, err := io.ReadFull(u.from, units[:2])
	r := rune(u.order.Uint16(units[:]))
	if err == nil && utf16.IsSurrogate(r) {
		if _, err = io.ReadFull(u.from, units[2:]); err == nil || errors.Is(err, io.EOF) {
			if r = utf16.DecodeRune(r, rune(u.order.Uint16(units[2:]))); r == utf8.RuneError {
				err = io.ErrUnexpectedEOF
			}
		}
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("the file is in UTF-16, but has an incomplete character; save it again as UTF-8")
	}
	return r, 2, err
}

// objectScanner splits a text into JSON objects.
type objectScanner struct {
	from     io.RuneReader
	line     int
	previous rune
	listLine int // the line of a "[" that is not closed yet, or 0
}

func (s *objectScanner) read() (rune, error) {
	r, size, err := s.from.ReadRune()
	if r == '\r' || r == '\n' && s.previous != '\r' {
		s.line++
	}
	s.previous = r
	if err == nil && r == utf8.RuneError && size == 1 {
		err = errors.New(`the text is not UTF-8; save the file as UTF-8, and use "key_base64" and "value_base64" for binary data`)
	}
	return r, err
}

// next returns the next object and its first line, or an error and its line. The error is io.EOF after the last object.
func (s *objectScanner) next() (line int, object []byte, err error) {
	for {
		r, err := s.read()
		switch {
		case errors.Is(err, io.EOF) && s.listLine != 0:
			return s.listLine, nil, errors.New("the list has no closing ]; check that the file is complete")
		case err != nil:
			return s.line, nil, err
		case r == '{':
			line = s.line
			object, err = s.readObject()
			return line, object, err
		case r == '[' && s.listLine == 0:
			s.listLine = s.line
		case r == ']' && s.listLine != 0:
			s.listLine = 0
		case unicode.IsSpace(r), r == ',', r == '\ufeff', r == '\x1a': // The Windows copy command appends Ctrl-Z (\x1a) when it concatenates files.
		default:
			return s.line, nil, fmt.Errorf("found %q where an object should begin; write each key as %s", r, objectExample)
		}
	}
}

// readObject reads to the end of an object whose first brace has been read.
func (s *objectScanner) readObject() ([]byte, error) {
	object := []byte{'{'}
	for quoted, escaped := false, false; len(object) <= objectBytesMax; {
		r, err := s.read()
		switch {
		case errors.Is(err, io.EOF):
			return nil, errors.New("the object has no closing }; check that the file is complete")
		case err != nil:
			return nil, err
		case quoted && (r == '\n' || r == '\r'):
			return nil, errors.New(`a closing quotation mark is missing; write a line break inside a text as \n`)
		case quoted && r < ' ':
			return nil, fmt.Errorf(`a text contains the control character %q; write it as \u%04x`, r, r)
		case escaped:
			escaped = false
		case quoted:
			quoted, escaped = r != '"', r == '\\'
		case r == '"':
			quoted = true
		case r == '}' && bytes.HasSuffix(bytes.TrimSpace(object), []byte(",")):
			return nil, errors.New("remove the comma before the closing }")
		case r == '}':
			return append(object, '}'), nil
		case (r == '{' || r == '[') && bytes.HasSuffix(bytes.TrimSpace(object), []byte(":")):
			return nil, errors.New(`a field holds an object or a list, but keys and values are text; to store JSON, quote it: "{\"a\": 1}"`)
		case r == '{':
			return nil, errors.New("the object has no closing }")
		case strings.ContainsRune("'“”„‘’", r):
			return nil, fmt.Errorf(`found %c; put names and texts in plain double quotation marks (")`, r)
		}
		object = utf8.AppendRune(object, r)
	}
	return nil, fmt.Errorf("the object is too large: a key may have %d bytes, and a value %d bytes", kv.KeyBytesMax, kv.ValueBytesMax)
}

// parseObject returns the key and the value in an object.
func parseObject(object []byte) (pair kv.Pair, err error) {
	fields, err := parseFields(object)
	if err != nil {
		return pair, err
	}
	if pair.Key, err = takeField(fields, "key", kv.KeyBytesMax); err != nil {
		return pair, err
	}
	pair.Value, err = takeField(fields, "value", kv.ValueBytesMax)
	return pair, err
}

// parseFields returns the fields that are not null, by their names in lower case.
func parseFields(object []byte) (map[string]string, error) {
	if err := json.Unmarshal(object, new(struct{})); err != nil {
		if strings.Contains(err.Error(), "escape") {
			return nil, errors.New(`a text has an invalid escape sequence; write a backslash as \\`)
		}
		return nil, fmt.Errorf("the object is not valid JSON (%w); write it as %s", err, objectExample)
	}
	d := json.NewDecoder(bytes.NewReader(object))
	fields := make(map[string]string)
	_, err := d.Token()
	for err == nil && d.More() {
		var token json.Token
		var raw json.RawMessage
		if token, err = d.Token(); err == nil {
			err = d.Decode(&raw)
		}
		if err == nil {
			err = addField(fields, token.(string), raw)
		}
	}
	return fields, err
}

func addField(fields map[string]string, written string, raw []byte) error {
	name := strings.ToLower(written)
	_, repeated := fields[name]
	switch base := strings.TrimSuffix(name, "_base64"); {
	case base != "key" && base != "value":
		return fmt.Errorf(`unknown field %q; the fields are "key" and "value"`, smallfile.Excerpt(written))
	case repeated:
		return fmt.Errorf("%q appears twice; write one object for each key", name)
	case string(raw) == "null":
		return nil
	case raw[0] != '"':
		return fmt.Errorf("%q must be text: put it in quotation marks, as in %q", name, smallfile.Excerpt(string(raw)))
	}
	var text string
	if err := json.Unmarshal(raw, &text); err != nil {
		return err
	}
	if strings.ContainsRune(text, utf8.RuneError) && hasLoneSurrogate(raw) {
		return fmt.Errorf("%q contains half of a surrogate pair, which is not valid Unicode", name)
	}
	fields[name] = text
	return nil
}

// jsonEscape matches a surrogate pair, a lone surrogate (capture group 1), or the start of any other escape sequence.
var jsonEscape = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f])|\\.`)

// hasLoneSurrogate reports whether a JSON string contains an unpaired surrogate escape, which encoding/json silently
// replaces with U+FFFD.
func hasLoneSurrogate(raw []byte) bool {
	return slices.ContainsFunc(jsonEscape.FindAllSubmatch(raw, -1), func(match [][]byte) bool { return match[1] != nil })
}

// takeField returns the content of the named field ("key" or "value"), from either its text or its base64 form.
func takeField(fields map[string]string, name string, bytesMax int) (content []byte, err error) {
	text, isText := fields[name]
	encoded, isEncoded := fields[name+"_base64"]
	content = []byte(text)
	switch {
	case isText && isEncoded:
		return nil, fmt.Errorf("the object has both %q and %q; remove one", name, name+"_base64")
	case isEncoded:
		if content, err = base64.StdEncoding.DecodeString(encoded); err != nil {
			return nil, fmt.Errorf("%q is not valid base64; for plain text, use %q", name+"_base64", name)
		}
	case !isText:
		return nil, fmt.Errorf("the object needs either %q or %q", name, name+"_base64")
	}
	if len(content) > bytesMax {
		return nil, fmt.Errorf("the %s has %d bytes, but the limit is %d", name, len(content), bytesMax)
	}
	return content, nil
}
