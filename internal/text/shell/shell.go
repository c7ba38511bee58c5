// Package shell quotes the words of the commands that messages suggest, so that an operator can paste them.
package shell

import (
	"strings"
	"unicode"
)

// Word returns text in a form that a POSIX shell passes on as one unchanged argument. It adds quotes only if necessary.
func Word[T ~string](text T) string {
	word := string(text)
	if word != "" && !strings.ContainsFunc(word, needsQuotes) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

func needsQuotes(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_@%+=:,./-", r)
}
