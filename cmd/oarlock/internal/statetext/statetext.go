// Package statetext turns the snapshot of a state machine into lines of the form "PATH = VALUE", so that diff shows where
// two states differ (design/operations.md#states-as-text). It also turns single rows and commands into JSON. It needs no
// code of the application.
package statetext

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/oarlock/oarlock/internal/items"
)

// ErrOtherFormat means that a state is in a format that only its application knows.
var ErrOtherFormat = errors.New("the state is in an unknown format")

// root begins every path.
const root = "state"

var itemLimits = items.Limits{KeyBytesMax: math.MaxInt32, ValueBytesMax: math.MaxInt32}

// Write writes the text of a state. It makes one write for each line, and holds only one row or value in memory. After an
// error, the text is incomplete. The state's active schema, which may be nil, names the fields of protobuf messages.
func Write(to io.Writer, state *io.SectionReader, schema []string) error {
	state, err := withoutGoLevel(state)
	if err != nil {
		return err
	}
	from := bufio.NewReader(rest(state, 0))
	start, err := from.Peek(len(goMark))
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return err
	case bytes.HasPrefix(start, []byte(goMark)):
		return writeGoState(to, state, namesIn(schema))
	case bytes.HasPrefix(start, []byte(pythonMark)):
		return writePythonState(to, from)
	case bytes.HasPrefix(start, []byte(items.SnapshotStart)):
		return writeStore(to, from)
	}
	// Nothing marks a state as MessagePack, so damage looks like another format.
	if err := writeValues(to, newDecoder(from)); err == nil || isFileError(err) {
		return err
	}
	return ErrOtherFormat
}

// IsMessagePack reports whether a state is exactly one value of standard MessagePack.
func IsMessagePack(state *io.SectionReader) (bool, error) {
	d := newDecoder(bufio.NewReader(rest(state, 0)))
	err := d.skip()
	if err == nil {
		err = d.finish()
	}
	if isFileError(err) {
		return false, err
	}
	return err == nil, nil
}

func isFileError(err error) bool {
	var fileErr *os.PathError
	return errors.As(err, &fileErr)
}

// rest returns a new reader of the bytes from an offset on.
func rest(state *io.SectionReader, offset int64) *io.SectionReader {
	return io.NewSectionReader(state, offset, state.Size()-offset)
}

// writeStore writes a line for each key of C's store, package pebblestate or package kv, which share one format.
func writeStore(to io.Writer, from io.Reader) error {
	isEmpty := true
	err := items.ReadSnapshot(from, itemLimits, func(it items.Item) error {
		isEmpty = false
		expiry := ""
		if it.Due != 0 {
			expiry = fmt.Sprintf(", due at %d", it.Due)
		}
		_, err := fmt.Fprintf(to, "%s[%q] = %q%s\n", root, it.Key, it.Value, expiry)
		return err
	})
	if err == nil && isEmpty {
		return writeEmpty(to, root)
	}
	return err
}

// writeEmpty writes the line of a table or a store without rows.
func writeEmpty(to io.Writer, path string) error {
	_, err := fmt.Fprintf(to, "%s = {}\n", path)
	return err
}

func versionError(version byte) error {
	return fmt.Errorf("the state's tables have format %d; use a newer release of the command oarlock", version)
}

// partError names the part of a state that could not be read.
func partError(part string, err error) error {
	if err == nil || isFileError(err) {
		return err
	}
	return fmt.Errorf("cannot read %s: %w", part, err)
}
