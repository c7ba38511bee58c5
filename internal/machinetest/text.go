package machinetest

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The maximum number of bytes of a command, result or state that a report shows, as text and in hexadecimal.
const (
	shownTextBytesMax = 120
	shownHexBytesMax  = 48
)

// Printable returns b as a quoted string if all of its characters are printable, or an empty string otherwise.
func Printable(b []byte) string {
	if len(b) == 0 || countUnprintable(b) > 0 || strings.ContainsRune(string(b), utf8.RuneError) {
		return ""
	}
	return strconv.Quote(string(b))
}

// countUnprintable returns the number of bytes in b that do not belong to a printable character.
func countUnprintable(b []byte) (n int) {
	for len(b) > 0 {
		r, size := utf8.DecodeRune(b)
		if r == utf8.RuneError && size == 1 || r != ' ' && !unicode.IsGraphic(r) {
			n += size
		}
		b = b[size:]
	}
	return n
}

// Shown returns the beginning of b, as text or in hexadecimal.
func Shown(b []byte) string {
	if len(b) == 0 {
		return "no bytes"
	}
	part := trimPartialRune(b[:min(len(b), shownTextBytesMax)], len(b) > shownTextBytesMax)
	text := strconv.Quote(string(part))
	switch {
	case countUnprintable(part)*4 > len(part):
		part = b[:min(len(b), shownHexBytesMax)]
		text = fmt.Sprintf("% x", part)
	case strings.ContainsAny(string(part), "\"\\") && strconv.CanBackquote(string(part)):
		text = "`" + string(part) + "`"
	}
	if len(part) < len(b) {
		text += fmt.Sprintf(" … (%d bytes)", len(b))
	}
	return text
}

// trimPartialRune removes an incomplete UTF-8 sequence from the end of b, if b was truncated.
func trimPartialRune(b []byte, cut bool) []byte {
	for i := 1; cut && i < utf8.UTFMax && i < len(b); i++ {
		if at := len(b) - i; utf8.RuneStart(b[at]) {
			if !utf8.FullRune(b[at:]) {
				return b[:at]
			}
			break
		}
	}
	return b
}
