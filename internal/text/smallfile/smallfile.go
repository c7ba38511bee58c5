// Package smallfile reads files that are expected to be small, and shortens their text for error messages. A mistyped
// path can name a backup, a key or a device, which must neither fill the memory nor appear in a log.
package smallfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/text/units"
)

// ErrTooLarge reports that a file exceeds the size limit passed to Read.
var ErrTooLarge = errors.New("the file is too large")

// Read returns the contents of a file of at most bytesMax bytes. For a larger file, it returns the first bytesMax+1
// bytes and an error that matches ErrTooLarge. Every error is an *fs.PathError.
func Read(path string, bytesMax int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	content, err := io.ReadAll(io.LimitReader(file, bytesMax+1))
	if err == nil && int64(len(content)) > bytesMax {
		err = &fs.PathError{Op: "read", Path: path, Err: fmt.Errorf("%w (limit: %s)", ErrTooLarge, units.FormatSize(bytesMax))}
	}
	return content, err
}

// ExcerptBytesMax is how much of a file's text an error may quote.
const ExcerptBytesMax = 120

// Excerpt returns the start of the first line of text.
func Excerpt(text string) string { return FirstLine(text, ExcerptBytesMax) }

// FirstLine returns at most bytesMax bytes of the first line of text. It appends "..." if it has left something out.
func FirstLine(text string, bytesMax int) string {
	end := strings.IndexAny(text, "\r\n")
	if end < 0 {
		end = len(text)
	}
	if end > bytesMax {
		end = bytesMax
		for end > max(0, bytesMax-utf8.UTFMax) && !utf8.RuneStart(text[end]) {
			end--
		}
	}
	if end == len(text) {
		return text
	}
	return text[:end] + "..."
}
