package config

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// asUTF8 returns a file's text without the byte-order mark that some editors write. TOML must be UTF-8. For another
// encoding, the error names the encoding, because the parser would only report a strange character.
func asUTF8(content []byte) ([]byte, *Error) {
	const way = "; save it as UTF-8"
	content = bytes.TrimPrefix(content, []byte("\xef\xbb\xbf"))
	switch {
	case bytes.HasPrefix(content, []byte("\xff\xfe\x00\x00")) || bytes.HasPrefix(content, []byte("\x00\x00\xfe\xff")):
		return nil, &Error{Text: "the file is in UTF-32" + way}
	case bytes.HasPrefix(content, []byte("\xff\xfe")) || bytes.HasPrefix(content, []byte("\xfe\xff")) || everyOtherByteIsZero(content):
		return nil, &Error{Text: "the file is in UTF-16" + way}
	case !utf8.Valid(content) && bytes.ContainsFunc(content, func(r rune) bool { return r < '\t' }):
		return nil, &Error{Text: "the file is not text; give the cluster's configuration file, and check the order of the arguments"}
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

// everyOtherByteIsZero recognizes UTF-16 without a byte-order mark. It relies on the file beginning with ASCII
// characters.
func everyOtherByteIsZero(content []byte) bool {
	if len(content) < 4 {
		return false
	}
	low, high := content[0] == 0 && content[2] == 0, content[1] == 0 && content[3] == 0
	return low != high
}

// describeSyntaxError improves the parser's message for a position, whose line and column count from 1. The parser
// reports single bytes, which does not help if a word processor has inserted typographic quotes or spaces.
func describeSyntaxError(text string, content []byte, line, column int) string {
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
