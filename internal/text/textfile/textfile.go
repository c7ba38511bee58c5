// Package textfile turns the bytes of a file that a person has saved into text. A file is in UTF-8, unless it begins with
// the byte-order mark of UTF-16. Nothing is guessed, and nothing is replaced.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"slices"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var (
	errNotUTF8  = errors.New("the text is not UTF-8; save the file as UTF-8, and not in a code page such as Windows-1252")
	errNotUTF16 = errors.New("the file is in UTF-16, but has an incomplete character; save it again as UTF-8")
	errZero     = errors.New("the file has a zero byte, so it is not text, or is in UTF-32, or in UTF-16 without a byte-order mark; " +
		"save it as UTF-8")
)

// NewReader returns the text of a file in UTF-8, without its byte-order mark. If the text is invalid, the reader returns
// what precedes the fault, and then an error that names the cause.
func NewReader(file io.Reader) io.Reader {
	marked := &lossless{Transformer: unicode.BOMOverride(transform.Nop)}
	return transform.NewReader(bufio.NewReaderSize(file, 64<<10), transform.Chain(marked, validator{}))
}

// Decode is like NewReader for a whole file.
func Decode(content []byte) ([]byte, error) { return io.ReadAll(NewReader(bytes.NewReader(content))) }

// IsUTF16 reports whether a file that Decode accepts is in UTF-16. Appending UTF-8 would garble such a file.
func IsUTF16(content []byte) bool { return !utf8.Valid(content) }

// replacementAfterMark maps each byte-order mark of UTF-16 to U+FFFD in that order.
var replacementAfterMark = map[string]string{"\xff\xfe": "\xfd\xff", "\xfe\xff": "\xff\xfd"}

// lossless fails where the library substitutes U+FFFD for invalid UTF-16, for which the library has no option.
type lossless struct {
	transform.Transformer
	start []byte // the first two bytes of the file
}

// Transform implements transform.Transformer.
func (l *lossless) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	written, read, err = l.Transformer.Transform(dst, src, atEOF)
	if len(l.start) == 0 {
		l.start = bytes.Clone(src[:min(read, 2)])
	}
	replacement, isUTF16 := replacementAfterMark[string(l.start)]
	if !isUTF16 {
		return written, read, err
	}
	substituted := bytes.Count(dst[:written], []byte("\ufffd"))
	for unit := range slices.Chunk(src[:read], len(replacement)) {
		if string(unit) == replacement {
			substituted--
		}
	}
	if substituted > 0 {
		return bytes.IndexRune(dst[:written], '\ufffd'), read, errNotUTF16
	}
	return written, read, err
}

// validator passes on UTF-8 without zeros. ASCII in a wider encoding is valid UTF-8, and only its zeros give it away.
type validator struct{ transform.NopResetter }

// Transform implements transform.Transformer.
func (validator) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	written, read, err = encoding.UTF8Validator.Transform(dst, src, atEOF)
	if zero := bytes.IndexByte(dst[:written], 0); zero >= 0 {
		return zero, zero, errZero
	}
	if errors.Is(err, encoding.ErrInvalidUTF8) {
		err = errNotUTF8
	}
	return written, read, err
}
