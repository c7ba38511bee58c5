//go:build linux

package world

import (
	"strings"

	"github.com/oarlock/oarlock"
)

// This file has the form of the Model that keeps its value and its ballast in tables.

type tableState struct {
	Pages    oarlock.Table[int, page]
	Ballast  oarlock.Table[int, []byte]
	BytesMax int
	Leases   map[string]bool
	Timers   oarlock.Timers
	Flaws    int
}

type secondTableState struct {
	Pages    oarlock.Table[int, page]
	Ballast  oarlock.Table[int, []byte]
	BytesMax int
	Leases   map[string]bool
	Timers   oarlock.Timers
	Flaws    int
	LastWord string
}

func (s *tableState) fields() fields {
	return fields{tableData{&s.Pages, &s.Ballast}, new(string), &s.BytesMax, &s.Flaws, s.Leases, &s.Timers}
}

func (s *secondTableState) fields() fields {
	return fields{tableData{&s.Pages, &s.Ballast}, &s.LastWord, &s.BytesMax, &s.Flaws, s.Leases, &s.Timers}
}

// A page is a part of the value. All but the last have pageBytes.
type page struct{ Words string }

const pageBytes = 32 * wordBytes

type tableData struct {
	pages   *oarlock.Table[int, page]
	ballast *oarlock.Table[int, []byte]
}

func (d tableData) value() string {
	var value strings.Builder
	for _, p := range d.pages.All() {
		value.WriteString(p.Words)
	}
	return value.String()
}

func (d tableData) length() int {
	full := max(d.pages.Len()-1, 0)
	last, _ := d.pages.Get(full)
	return full*pageBytes + len(last.Words)
}

func (d tableData) add(word string) {
	number := d.length() / pageBytes
	last, _ := d.pages.Get(number)
	d.pages.Put(number, page{last.Words + word})
}

func (d tableData) store(slot int, bytes []byte) { d.ballast.Put(slot, bytes) }

// hasRowsOnDisk is true for every second server, so that a cluster has both kinds.
func (w *world) hasRowsOnDisk(s *server) bool { return w.tables && s.id%2 == 1 }
