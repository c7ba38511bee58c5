package keyspace

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/text/textfile"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	// objectBytesMax is large enough for the longest key and value, even if every byte is escaped as \u0000.
	objectBytesMax = 6*(kv.KeyBytesMax+kv.ValueBytesMax) + 1<<10
	objectExample  = `{"key": "name", "value": "text"}`
	backupStart    = "oarbkup"
)

// Line is one JSON line of an export. A key or value that is not valid UTF-8 is stored in the base64 field.
type Line struct {
	Key         *string `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
	TTL         string  `json:"ttl,omitempty"`
}

// NewLine converts a key-value pair to a line of an export.
func NewLine(pair Pair) (l Line) {
	if pair.TTL != 0 {
		l.TTL = pair.TTL.String()
	}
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
func ReadPairs(file io.Reader, each func(line int, pair Pair) error) error {
	buffered := bufio.NewReader(file)
	if start, err := buffered.Peek(len(backupStart)); err != nil && !errors.Is(err, io.EOF) {
		return err
	} else if string(start) == backupStart {
		return errors.New("the file is a backup, not an export; use it with `oarlock rollback`, or start a new cluster from it")
	}
	r := &objectReader{text: textfile.NewReader(buffered), line: 1}
	r.decoder = json.NewDecoder(r)
	for {
		var pair Pair
		err := r.enterObject()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			pair, err = r.readPair()
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", r.line, err)
		}
		if err := each(r.line, pair); err != nil {
			return err
		}
	}
}

// objectReader adds lines, a limit and advice to a json.Decoder.
type objectReader struct {
	decoder *json.Decoder
	text    io.Reader

	line     int          // that of the current object
	offset   int64        // where in the text that object begins
	pending  bytes.Buffer // what the decoder has got from that offset on
	listLine int          // the line of a "[" that is not closed yet, or 0
}

// Read implements io.Reader for the decoder. It fills p, because the decoder scans white space again after each read.
func (r *objectReader) Read(p []byte) (n int, err error) {
	if r.pending.Len() > objectBytesMax {
		return 0, fmt.Errorf("the object is too large: a key may have %d bytes, and a value %d bytes", kv.KeyBytesMax, kv.ValueBytesMax)
	}
	for n < len(p) && err == nil {
		var more int
		more, err = r.text.Read(p[n:])
		n += more
	}
	r.pending.Write(p[:n])
	return n, err
}

// countLines moves r.line to the decoder's position.
func (r *objectReader) countLines() {
	passed := r.pending.Next(int(r.decoder.InputOffset() - r.offset))
	r.offset += int64(len(passed))
	r.line += bytes.Count(passed, []byte("\n")) + bytes.Count(passed, []byte("\r")) - bytes.Count(passed, []byte("\r\n"))
}

// unread returns the text that the decoder has not accepted yet, from its first token on.
func (r *objectReader) unread() []byte {
	return bytes.TrimLeft(r.pending.Bytes()[r.decoder.InputOffset()-r.offset:], " \t\r\n")
}

// enterObject reads up to the first brace of the next object. It returns io.EOF after the last one.
func (r *objectReader) enterObject() error {
	for {
		token, err := r.decoder.Token()
		r.countLines()
		_, isSyntax := errors.AsType[*json.SyntaxError](err)
		switch {
		case token == json.Delim('{'):
			return nil
		case token == json.Delim('[') && r.listLine == 0:
			r.listLine = r.line
		case token == json.Delim(']'):
			r.listLine = 0
		case errors.Is(err, io.EOF) && r.listLine != 0:
			r.line = r.listLine
			return errors.New("the list has no closing ]; check that the file is complete")
		case isSyntax:
			found, _ := utf8.DecodeRune(r.unread())
			return misplaced(found)
		case err == nil, errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, new(*json.UnmarshalTypeError)):
			return errors.New("found another value where an object should begin; write each key as " + objectExample)
		default:
			return err
		}
	}
}

// misplaced returns the error for a character between objects.
func misplaced(found rune) error {
	switch found {
	case ',', '{', ']':
		return fmt.Errorf("found %q out of place; a comma belongs between the objects of a list in [ ], and nowhere else", found)
	case '\ufeff', '\x1a': // The copy command of Windows appends Ctrl-Z.
		return fmt.Errorf("found the invisible mark %U, which comes from joining files; remove it, or import each file by itself", found)
	}
	return fmt.Errorf("found %q where an object should begin; write each key as %s", found, objectExample)
}

// readPair reads the rest of an object. It takes each field by itself, because the decoder accepts a repeated one.
func (r *objectReader) readPair() (pair Pair, err error) {
	fields := make(map[string]string) // those that are not null, by their names in lower case
	for {
		token, err := r.decoder.Token()
		if token == json.Delim('}') {
			break
		}
		if err != nil {
			return pair, r.explain(err, len(fields) > 0)
		}
		var raw json.RawMessage
		if err := r.decoder.Decode(&raw); err != nil {
			return pair, r.explain(err, false)
		}
		if err := addField(fields, token.(string), raw); err != nil {
			return pair, err
		}
	}
	if pair.Key, err = takeField(fields, "key", kv.KeyBytesMax); err != nil {
		return pair, err
	}
	if text, expires := fields["ttl"]; expires {
		if pair.TTL, err = time.ParseDuration(text); err != nil || pair.TTL <= 0 {
			return pair, fmt.Errorf(`"ttl" is %q, but must be a positive duration such as "90s"`, smallfile.Excerpt(text))
		}
	}
	pair.Value, err = takeField(fields, "value", kv.ValueBytesMax)
	return pair, err
}

// validText matches the valid beginning of a text. Capture group 1 is the backslash or control character that ends it, if any.
var validText = regexp.MustCompile(`^"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[[:xdigit:]]{4})*([^"])?`)

// explain adds the correction to an error of the decoder inside an object. It looks at the input, because the decoder's errors
// differ only in their wording. followsField says that the decoder has expected another field, or the closing brace.
func (r *objectReader) explain(err error, followsField bool) error {
	var flaw string
	if match := validText.FindSubmatch(r.unread()); match != nil {
		flaw = string(match[1])
	}
	found, _ := utf8.DecodeRune(r.unread())
	_, isSyntax := errors.AsType[*json.SyntaxError](err)
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("the object has no closing }; check that the file is complete")
	case !isSyntax:
		return err
	case flaw == `\`:
		return errors.New(`a text has an invalid escape sequence; write a backslash as \\`)
	case flaw != "":
		return errors.New(`a closing quotation mark is missing, or a text has a control character; write a line break as \n, and a tab as \t`)
	case strings.ContainsRune("'“”„‘’", found):
		return fmt.Errorf(`found %c; put names and texts in plain double quotation marks (")`, found)
	case found == '}' && followsField:
		return errors.New("remove the comma before the closing }")
	case found == '{' && followsField:
		return errors.New("the object has no closing }")
	}
	return fmt.Errorf("the object is not valid JSON from %q on; write it as %s", found, objectExample)
}

func addField(fields map[string]string, written string, raw []byte) error {
	name := strings.ToLower(written)
	_, repeated := fields[name]
	switch base := strings.TrimSuffix(name, "_base64"); {
	case base != "key" && base != "value" && name != "ttl":
		return fmt.Errorf(`unknown field %q; the fields are "key", "value" and "ttl"`, smallfile.Excerpt(written))
	case repeated:
		return fmt.Errorf("%q appears twice; write one object for each key", name)
	case string(raw) == "null":
		return nil
	case raw[0] == '{' || raw[0] == '[':
		return errors.New(`a field holds an object or a list, but keys and values are text; to store JSON, quote it: "{\"a\": 1}"`)
	case raw[0] != '"':
		return fmt.Errorf("%q must be text: put it in quotation marks, as in %q", name, smallfile.Excerpt(string(raw)))
	case !bytes.ContainsRune(raw, '\\'): // Without an escape, a second scan would only take time.
		fields[name] = string(raw[1 : len(raw)-1])
		return nil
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
