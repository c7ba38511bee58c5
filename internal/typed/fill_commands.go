package typed

import (
	"bytes"
	"encoding/base64"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/rows"
)

// This file shows commands every row as a fill will leave it, and keeps the fill from the rows that they write
// (design/tables.md#fills).

// writtenKeys indexes Fill.written. It holds keys in base64, as that text does.
type writtenKeys struct {
	text    strings.Builder // it only grows, so views and undo copies can keep a prefix
	set     map[string]bool
	scratch []byte
}

// load makes w describe a text. That is free unless a restore has replaced it.
func (w *writtenKeys) load(text string) {
	if w.set != nil && w.text.String() == text {
		return
	}
	w.text.Reset()
	w.text.WriteString(text)
	w.set = make(map[string]bool)
	for _, key := range strings.Split(w.text.String(), "\n")[1:] {
		w.set[key] = true
	}
}

// encode returns bytes that are valid until the next call.
func (w *writtenKeys) encode(key []byte) []byte {
	w.scratch = base64.StdEncoding.AppendEncode(w.scratch[:0], key)
	return w.scratch
}

// An openFill is a fill during one function of the application.
type openFill struct {
	*fillRun
	field   *FillField
	value   *Fill
	version uint64
	rank    int             // the number of fills that must finish first
	added   map[string]bool // the keys that the function has written, in base64
}

// awaits reports whether the fill has yet to change the row under a key, if there is one.
func (f *openFill) awaits(key []byte) bool {
	if bytes.Compare(key, f.parsed.Next) < 0 || !isBefore(key, rows.After(f.parsed.Last)) {
		return false
	}
	encoded := f.written.encode(key)
	return !f.written.set[string(encoded)] && !f.added[string(encoded)]
}

// openFills must precede each function of the application that may write, and closeFills must follow it.
func (s *State) openFills() {
	for i, value := range s.unfinishedFills {
		p := s.progressOf(i, value)
		if !p.Once {
			continue
		}
		f := &openFill{fillRun: &s.fillRuns[i], field: s.codec.fills[i], value: value, version: s.ActiveVersion()}
		f.written.load(value.written)
		for _, earlier := range p.After {
			if s.isUnfinished(earlier) {
				f.rank++
			}
		}
		t := s.tables.named(p.Table)
		t.fills = append(t.fills, f)
		slices.SortFunc(t.fills, func(a, b *openFill) int { return a.rank - b.rank })
	}
}

// closeFills stores the written keys, unless the function was undone. It sorts them, because replicas may write in different orders.
func (s *State) closeFills(keepsWrites bool) {
	for _, t := range s.tables.tables {
		for _, f := range t.fills {
			if wasReset := f.value.progress != f.text; wasReset || !keepsWrites {
				continue
			}
			for _, key := range slices.Sorted(maps.Keys(f.added)) {
				f.written.set[key] = true
				f.written.text.WriteString("\n" + key)
			}
			f.value.written = f.written.text.String()
		}
		t.fills = nil
	}
}

// fillAhead passes a stored row, which may be nil, through the open fills that await its key, until one fails. It returns those
// that have not failed, and the row after them. It stores nothing, because replicas may read different rows for the same result.
func (t *table) fillAhead(encodedKey, data []byte) (passed []*openFill, filled []byte) {
	for _, f := range t.fills {
		if !f.awaits(encodedKey) {
			continue
		}
		if data != nil {
			keyType, rowType := tableTypes(t.field.typ)
			key, row := reflect.New(keyType).Elem(), reflect.New(rowType).Elem()
			t.mustRead(decodeKey(encodedKey, key))
			t.mustRead(t.codec.decode(data, row))
			if f.field.changeRow(f.version, key, row) != nil {
				break
			}
			// The row must share no memory with the function, and must equal what a batch would store.
			encoded, err := t.codec.encode(row)
			if err != nil {
				break
			}
			data = bytes.Clone(encoded)
		}
		passed = append(passed, f)
	}
	return passed, data
}

// skip makes the fill leave out the row under a key.
func (f *openFill) skip(key []byte) {
	if f.added == nil {
		f.added = make(map[string]bool)
	}
	f.added[string(f.written.encode(key))] = true
}

// storedText returns the string under which a Fill is stored. A decoder gets only fills without written keys, and can set theirs.
func (f *Fill) storedText() *string {
	if f.written == "" {
		return &f.progress
	}
	return new(f.progress + f.written)
}

// splitText follows the decoding of storedText.
func (f *Fill) splitText() {
	if i := strings.IndexByte(f.progress, '\n'); i >= 0 {
		f.progress, f.written = f.progress[:i], f.progress[i:]
	}
}

// markAwaitedFills tells each table whether a fill begins with the activation of the program's new fields.
func (s *State) markAwaitedFills() {
	for _, t := range s.tables.tables {
		t.awaitsFill = slices.ContainsFunc(s.codec.fills, func(f *FillField) bool {
			return f.table == t.field.name && !s.trees.state.root.byName[f.stored].active
		})
	}
}
