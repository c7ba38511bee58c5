package statetext

import (
	"bytes"
	"errors"
	"reflect"

	"github.com/oarlock/oarlock/internal/rows"
)

var errShortKey = errors.New("a key is shorter than its type requires")

// A keyReader returns the text of the part with which a key begins, and the rest of the key.
type keyReader func(key []byte) (text string, rest []byte, err error)

// fixedKey returns the reader of a part that always has the same size.
func fixedKey(size int, text func(part []byte) string) keyReader {
	return func(key []byte) (string, []byte, error) {
		if size > len(key) {
			return "", nil, errShortKey
		}
		return text(key[:size]), key[size:], nil
	}
}

// goFloatKey returns the reader of a float32 or a float64, which both have 8 bytes in a key.
func goFloatKey(bits int) keyReader {
	return fixedKey(8, func(part []byte) string {
		var f float64
		rows.ReadKey(part, reflect.ValueOf(&f).Elem()) // Any 8 bytes are a float.
		return floatText(f, bits)
	})
}

// escapedKey returns the reader of a string or a byte string. Both languages escape those alike.
func escapedKey(text func(part []byte) string) keyReader {
	return func(key []byte) (string, []byte, error) {
		part, rest, found := bytes.Cut(key, []byte("\x00\x01"))
		if !found {
			return "", nil, errShortKey
		}
		return text(bytes.ReplaceAll(part, []byte("\x00\xff"), []byte("\x00"))), rest, nil
	}
}

// readKey returns the texts of a key's parts, and the bytes after them.
func readKey(key []byte, parts []keyReader) (texts []string, rest []byte, err error) {
	texts = make([]string, len(parts))
	for i, read := range parts {
		if texts[i], key, err = read(key); err != nil {
			return nil, nil, err
		}
	}
	return texts, key, nil
}
