package config

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/text/textfile"
)

// decodeText returns the text of a file that may be a configuration.
func decodeText(content []byte) ([]byte, *Error) {
	if mistake := refuseOtherFile(content); mistake != nil {
		return nil, mistake
	}
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, &Error{Line: 1 + bytes.Count(text, []byte("\n")), Text: err.Error()}
	}
	return text, refuseCostlyKeys(text)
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
