package config

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// asUTF8 returns a file's text without a byte-order mark, which Windows' editors write. TOML is UTF-8: a file in
// another encoding is an error that names it, because the parser would only show a strange character.
func asUTF8(content []byte) ([]byte, *Error) {
	const way = "; save it as UTF-8"
	content = bytes.TrimPrefix(content, []byte("\xef\xbb\xbf"))
	switch {
	case bytes.HasPrefix(content, []byte("\xff\xfe\x00\x00")) || bytes.HasPrefix(content, []byte("\x00\x00\xfe\xff")):
		return nil, &Error{Text: "the file is in UTF-32" + way}
	case bytes.HasPrefix(content, []byte("\xff\xfe")) || bytes.HasPrefix(content, []byte("\xfe\xff")) || everyOtherByteIsZero(content):
		return nil, &Error{Text: "the file is in UTF-16" + way}
	}
	for line, rest := 1, content; len(rest) > 0; line++ {
		text, after, _ := bytes.Cut(rest, []byte("\n"))
		if !utf8.Valid(text) {
			return nil, &Error{Line: line, Text: fmt.Sprintf("%q is not UTF-8: the file uses a different encoding, "+
				"such as Windows-1252 or Latin-1%s", text, way)}
		}
		rest = after
	}
	return content, nil
}

// everyOtherByteIsZero recognizes UTF-16 without a byte-order mark: a file begins with ASCII.
func everyOtherByteIsZero(content []byte) bool {
	if len(content) < 4 {
		return false
	}
	low, high := content[0] == 0 && content[2] == 0, content[1] == 0 && content[3] == 0
	return low != high
}

// syntaxText is what is wrong at a place of the file, counted from 1 in lines and bytes. The parser names single bytes,
// which is no help where a word processor or a web page has made typographic quotes or spaces of plain ones.
func syntaxText(text string, content []byte, line, column int) string {
	lines := bytes.Split(content, []byte("\n"))
	if line < 1 || line > len(lines) {
		return text
	}
	at := lines[line-1]
	if i := column - 1; i >= 0 && i < len(at) && at[i] >= utf8.RuneSelf {
		if r, size := utf8.DecodeRune(at[i:]); size > 1 {
			text = fmt.Sprintf("unexpected character %q", r)
		}
	}
	for _, r := range string(at) {
		switch {
		case strings.ContainsRune("“”„‟‘’‚‛«»", r):
			return fmt.Sprintf("%s; the line contains a typographic quote (%c): replace it with \"", text, r)
		case r >= utf8.RuneSelf && unicode.IsSpace(r):
			return fmt.Sprintf("%s; the line contains a special space character (%U): replace it with a normal space", text, r)
		}
	}
	return text
}
