//go:build linux

package world

import (
	"context"
	"crypto/sha256"
	"errors"
	"strings"

	"github.com/oarlock/oarlock"
)

// This file has the form of the Model that keeps its data in tables. Only that form can be atomic.

type tableState struct {
	Pages    oarlock.Table[int, page]
	Ballast  oarlock.Table[int, []byte]
	BytesMax int
	Leases   oarlock.Table[leaseHash, struct{}]
	Timers   oarlock.Timers
	Flaws    int
}

type secondTableState struct {
	Pages    oarlock.Table[int, page]
	Ballast  oarlock.Table[int, []byte]
	BytesMax int
	Leases   oarlock.Table[leaseHash, struct{}]
	Timers   oarlock.Timers
	Flaws    int
	LastWord string
}

// A leaseHash stands for a lease's name, which may be too long for a key.
type leaseHash = [sha256.Size]byte

func (s *tableState) fields() fields {
	return fields{tableData{&s.Pages, &s.Ballast, &s.Leases}, new(string), &s.BytesMax, &s.Flaws, &s.Timers}
}

func (s *secondTableState) fields() fields {
	return fields{tableData{&s.Pages, &s.Ballast, &s.Leases}, &s.LastWord, &s.BytesMax, &s.Flaws, &s.Timers}
}

// A page is a part of the value. All but the last have pageBytes.
type page struct{ Words string }

const pageBytes = 32 * wordBytes

type numberedPage struct {
	Number int
	Words  string
}

// byContent holds the whole value, so that the ledger notices each entry that is lost or left over.
var byContent = oarlock.NewIndex(func(number int, p page) []numberedPage { return []numberedPage{{number, p.Words}} })

func newPages(keepsIndex bool) (pages oarlock.Table[int, page]) {
	if keepsIndex {
		return oarlock.Indexed(byContent)
	}
	return pages
}

type tableData struct {
	pages   *oarlock.Table[int, page]
	ballast *oarlock.Table[int, []byte]
	leases  *oarlock.Table[leaseHash, struct{}]
}

func (d tableData) value() string {
	var value strings.Builder
	for p := range byContent.Of(d.pages).All() {
		value.WriteString(p.Words)
	}
	return value.String()
}

func (d tableData) length() int {
	for number, last := range d.pages.Backward().All() {
		return number*pageBytes + len(last.Words)
	}
	return 0
}

func (d tableData) add(word string) {
	number := d.length() / pageBytes
	last, _ := d.pages.Get(number)
	d.pages.Put(number, page{last.Words + word})
}

func (d tableData) store(slot int, bytes []byte) { d.ballast.Put(slot, bytes) }

func (d tableData) setLease(name string, isHeld bool) {
	if key := sha256.Sum256([]byte(name)); isHeld {
		d.leases.Put(key, struct{}{})
	} else {
		d.leases.Delete(key)
	}
}

func (d tableData) hasLease(name string) bool {
	_, found := d.leases.Get(sha256.Sum256([]byte(name)))
	return found
}

// atomicReleases names the releases that declare atomic commands.
type atomicReleases string

const (
	neverAtomic  atomicReleases = ""
	firstAtomic  atomicReleases = "the first release"
	secondAtomic atomicReleases = "the second release"
	alwaysAtomic atomicReleases = "both releases"
)

func (a atomicReleases) include(release int) bool {
	return a == alwaysAtomic || a == firstAtomic && release == 1 || a == secondAtomic && release == 2
}

// A spoilCommand writes, and is then refused.
type spoilCommand struct {
	Word string
	// Destroys also changes what the ledger tracks. Otherwise only state checks see whether all replicas undo the command.
	Destroys bool
}

func spoil(f fields, c spoilCommand) error {
	f.store(ballastSlots, []byte(c.Word)) // No other command uses this slot.
	if data := f.modelData.(tableData); c.Destroys {
		data.add(c.Word)
		data.pages.Delete(0)
		data.pages.Clear()
		data.add(c.Word)
		data.leases.Clear()
		*f.timers, *f.bytesMax = oarlock.Timers{}, 0
	}
	return errors.New("spoiled")
}

// spoilSometimes sends a spoilCommand before every fourth word. It returns nil once that is refused.
func (r *release[S]) spoilSometimes(ctx context.Context, to caller, word string) error {
	if r.atomic == neverAtomic || sha256.Sum256([]byte(word))[0]%4 != 0 {
		return nil
	}
	_, _, err := r.spoiled.ProposeIndexed(ctx, to, spoilCommand{word, r.atomic == alwaysAtomic})
	if errors.As(err, new(*oarlock.Refused)) {
		return nil
	}
	return err
}

// hasRowsOnDisk is true for every second server, so that a cluster has both kinds.
func (w *world) hasRowsOnDisk(s *server) bool { return w.tables && s.id%2 == 1 }

// keepsIndex is false for every third server, and the second release changes which.
func (s *server) keepsIndex() bool { return (int(s.id)+s.release)%3 != 0 }
