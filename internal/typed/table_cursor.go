package typed

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/oarlock/oarlock/internal/rows"
)

// This file has the cursors of pages (design/tables.md#pages).

// cursorMark begins a cursor that names its list.
const cursorMark = "\xff\xff\xff\x7f"

var errBadCursor = errors.New("the cursor is not from a page of this list; pass Next unchanged, or an empty cursor for the first page")

// A cursorSource has the hashes that follow the mark.
type cursorSource struct {
	List           uint32 // equal in all programs
	Program, Index uint32 // zero if they are unknown
}

func hashOfParts(parts ...any) uint32 { return uint32(xxhash.Sum64(fmt.Appendln(nil, parts...))) }

// keyShape describes the encoding of a key. It has no names or widths, which a release may change in an index.
func keyShape(t reflect.Type) string {
	switch zero := reflect.Zero(t); {
	case t == timeType:
		return "time;"
	case zero.CanInt():
		return "int;"
	case zero.CanUint():
		return "uint;"
	case zero.CanFloat():
		return "float;"
	case t.Kind() == reflect.Array:
		return fmt.Sprintf("[%d]byte;", t.Len())
	case t.Kind() != reflect.Struct:
		return t.Kind().String() + ";"
	}
	var shape strings.Builder
	for f := range t.Fields() {
		shape.WriteString(keyShape(f.Type))
	}
	return shape.String()
}

func (s *Selection) source() cursorSource {
	t, x := s.table, s.indexer
	if x == nil {
		return cursorSource{List: hashOfParts(t.field.name, s.prefix, s.span.Backward)}
	}
	source := cursorSource{List: hashOfParts(t.field.name, s.prefix, s.span.Backward, x.keyShape)}
	if t.set.writable {
		return source
	}
	if build, err := x.build(); err == nil { // Otherwise each cursor counts as that of another program.
		places := make([]string, len(t.indexers))
		for i, declared := range t.indexers {
			places[i] = declared.place
		}
		source.Program, source.Index = hashOfParts(build, places), hashOfParts(x.place, slices.Index(t.indexers, x))
	}
	return source
}

// cursorAt takes the encoded keys of an entry, and the last of them as a value.
func (s *Selection) cursorAt(keys []byte, inTable reflect.Value) string {
	var data []byte
	if s.table.set.cursorsNameNoList() {
		data = binary.AppendUvarint(data, uint64(s.positionOf(keys, inTable).head))
	} else {
		source := s.source()
		data = []byte(cursorMark)
		for _, hash := range []uint32{source.List, source.Program, source.Index} {
			data = binary.BigEndian.AppendUint32(data, hash)
		}
	}
	return base64.RawURLEncoding.EncodeToString(append(data, keys...))
}

// parseCursor returns a nil source for a cursor that names no list.
func parseCursor(cursor string) (source *cursorSource, keys []byte, ok bool) {
	data, err := base64.RawURLEncoding.DecodeString(cursor)
	if err != nil {
		return nil, nil, false
	}
	if rest, isMarked := bytes.CutPrefix(data, []byte(cursorMark)); isMarked {
		source = new(cursorSource)
		n, err := binary.Decode(rest, binary.BigEndian, source)
		return source, rest[n:], err == nil
	}
	head, n := binary.Uvarint(data)
	if n <= 0 || head > uint64(len(data)-n) {
		return nil, nil, false
	}
	return nil, data[n:], true
}

// readCursor overwrites entry, which has the type s.entry.
func (s *Selection) readCursor(cursor string, entry reflect.Value) (position, error) {
	source, keys, ok := parseCursor(cursor)
	if !ok || !rows.ReadKey(keys, entry) {
		return position{}, errBadCursor
	}
	inTable := entry.Field(entry.NumField() - 1)
	if source != nil && s.isForeign(*source, keys, inTable) {
		return position{}, errBadCursor
	}
	return s.positionOf(keys, inTable), nil
}

// isForeign reports whether a cursor belongs to another list.
func (s *Selection) isForeign(source cursorSource, keys []byte, inTable reflect.Value) bool {
	t, x, own := s.table, s.indexer, s.source()
	switch {
	case source.List != own.List:
		return true
	case t.set.writable: // The result must not depend on the build or on the declared indexes.
		return t.set.cursorsNameNoList()
	case x == nil:
		return false
	case own.Program == 0 || source.Program != own.Program:
	case source.Index == own.Index:
		return false
	case !slices.ContainsFunc(t.indexers, func(other *Indexer) bool { return other != x && other.place == x.place }):
		return true // The indexes of one place may come from a loop over a map, so their positions would prove nothing.
	}
	return t.isOnlyInOtherIndex(x, indexEntry{stored: append(slices.Clip(keys), afterWholeKey)}, inTable)
}

// isOnlyInOtherIndex reports whether the row with the given key lacks an entry in x, but has it in a declared index.
func (t *table) isOnlyInOtherIndex(x *Indexer, entry indexEntry, key reflect.Value) bool {
	row := t.find(key)
	hasEntry := func(in *Indexer) bool {
		if in.keyShape != x.keyShape {
			return false
		}
		entries := t.newDeriver([]*Indexer{in}).appendEntries(nil, t.key, row, rows.Span{})
		return slices.ContainsFunc(entries, func(e indexEntry) bool { return e.compare(entry) == 0 })
	}
	return row != nil && !hasEntry(x) && slices.ContainsFunc(t.indexers, hasEntry)
}
