package statetext

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/items"
)

// These describe the snapshot of a Model with tables (docs/dev/internal-formats.md#snapshots-with-go-tables).
const (
	goMark        = "\xc1oarlock.tables"
	goVersion     = 1
	goHeaderBytes = len(goMark) + 1 + 8
	checksumBytes = 4
)

// goLevelMark and one byte may precede the state of a wrapped Model (design/upgrades.md#wrapped-layers).
const goLevelMark = "\xc1oarlock.level"

// withoutGoLevel returns the state without that mark.
func withoutGoLevel(state *io.SectionReader) (*io.SectionReader, error) {
	var start [len(goLevelMark) + 1]byte
	n, err := state.ReadAt(start[:], 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if n < len(start) || !bytes.HasPrefix(start[:], []byte(goLevelMark)) {
		return state, nil
	}
	return io.NewSectionReader(state, int64(n), state.Size()-int64(n)), nil
}

// A goTable is one table of a Model.
type goTable struct {
	path          string // the beginning of its lines
	key           []keyPart
	row           *goType
	offset, count int64 // of its items, in the snapshot of the rows
}

func writeGoState(to io.Writer, state *io.SectionReader, names map[string]string) error {
	head, rows, err := splitGoState(state)
	if err != nil {
		return partError("the head of the state", err)
	}
	d := newDecoder(bufio.NewReader(head))
	tables, err := readGoTables(d, names)
	if err != nil {
		return partError("the types of the tables", err)
	}
	if err := writeValues(to, d); err != nil {
		return partError("the fields", err)
	}
	if err := locateRows(rows, tables); err != nil {
		return partError("the rows", err)
	}
	// The snapshot has the tables in the order of their numbers, in which replicas may differ.
	for _, t := range slices.SortedFunc(maps.Values(tables), func(a, b *goTable) int { return cmp.Compare(a.path, b.path) }) {
		if err := t.write(to, rows); err != nil {
			return partError("a row of "+t.path, err)
		}
	}
	return nil
}

// splitGoState returns the numbers with the other fields, whose checksum it verifies, and the snapshot of the rows.
func splitGoState(state *io.SectionReader) (head, rows *io.SectionReader, err error) {
	var header [goHeaderBytes]byte
	from := rest(state, 0)
	if _, err := io.ReadFull(from, header[:]); err != nil {
		return nil, nil, err
	}
	if version := header[len(goMark)]; version != goVersion {
		return nil, nil, versionError(version)
	}
	length := int64(min(binary.BigEndian.Uint64(header[len(goMark)+1:]), uint64(state.Size())))
	end := int64(goHeaderBytes) + length
	if end+checksumBytes > state.Size() {
		return nil, nil, io.ErrUnexpectedEOF
	}
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if _, err := io.CopyN(sum, rest(state, 0), end); err != nil {
		return nil, nil, err
	}
	var stored [checksumBytes]byte
	if _, err := io.ReadFull(rest(state, end), stored[:]); err != nil {
		return nil, nil, err
	}
	if sum.Sum32() != binary.BigEndian.Uint32(stored[:]) {
		return nil, nil, errChecksum
	}
	return io.NewSectionReader(state, int64(goHeaderBytes), length), rest(state, end+checksumBytes), nil
}

var errChecksum = errors.New("a checksum is wrong")

// locateRows verifies the snapshot of the rows, and records where each table's rows are.
func locateRows(rows *io.SectionReader, tables map[uint64]*goTable) error {
	offset, numbers := int64(items.FirstItemOffset), newNumberCutter()
	return items.ReadSnapshot(rest(rows, 0), itemLimits, func(it items.Item) error {
		number, _, err := numbers.cut(it.Key)
		if err != nil {
			return err
		}
		t := tables[number]
		if t == nil {
			return fmt.Errorf("no table has the number %d", number)
		}
		if t.count == 0 {
			t.offset = offset
		}
		t.count++
		offset += int64(it.SnapshotBytes())
		return nil
	})
}

func (t *goTable) write(to io.Writer, rows *io.SectionReader) error {
	if t.count == 0 {
		return writeEmpty(to, t.path)
	}
	w, numbers := newRowWriter(), newNumberCutter()
	return items.ReadPart(rest(rows, t.offset), t.count, func(it items.Item) error {
		_, encodedKey, err := numbers.cut(it.Key)
		if err != nil {
			return err
		}
		key, more, err := readKey(w.style, encodedKey, t.key)
		if err != nil {
			return err
		}
		if len(more) > 0 {
			return errLongKey
		}
		return w.writeRow(to, t.path, key, it.Value, func() error { return t.addRow(w) })
	})
}

func (t *goTable) addRow(w *rowWriter) error {
	_, err := t.row.add(w)
	return err
}

// A numberCutter splits the number of a table from the keys of its items.
type numberCutter struct {
	key     *bytes.Reader
	decoder *decoder
}

func newNumberCutter() numberCutter {
	key := new(bytes.Reader)
	return numberCutter{key, newDecoder(key)}
}

func (c numberCutter) cut(key []byte) (number uint64, rest []byte, err error) {
	c.key.Reset(key)
	number, err = c.decoder.number()
	return number, key[len(key)-c.key.Len():], err
}
