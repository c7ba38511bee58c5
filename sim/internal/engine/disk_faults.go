package engine

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
)

// diskFaults holds the current and the scheduled faults of a disk. Each countdown is disabled while it is zero.
type diskFaults struct {
	powerCutCountdown     int   // the power fails after this many more modifying calls
	countdownAtNewSegment int   // the value that powerCutCountdown gets when the log creates its next segment
	afterPowerCut         *disk // the contents that survived the power cut; nil while the power is on
	rand                  *rand.Rand
	// failCountdown makes the n-th modifying call from now fail. All later ones fail too, unless failOnce is set.
	failCountdown         int
	failOnce              bool // only one call fails
	countdownAfterFailure int  // the value assigned to powerCutCountdown after a failOnce failure

	syncFailCountdown int // the n-th sync of a file whose name ends in syncFailSuffix fails once
	syncFailSuffix    string
	syncFailed        bool // a sync has failed; renaming a file with lost sectors then schedules a power cut
	readFailCountdown int  // the n-th read from now fails once
	full              bool // files cannot grow or be created
	mutationFailed    bool // a modifying call has failed

	// If fakesSyncs is set, syncs report success without making anything durable; fakedSyncs counts them. A power cut
	// loses those writes, unless mustKeepWrites reports that the loss would be unsafe. In that case the writes become
	// durable just before the power cut.
	fakesSyncs     bool
	fakedSyncs     int
	mustKeepWrites func() bool
	lostFakedSyncs bool // a power cut has lost writes whose syncs were faked

	// The n-th write from now (strayCountdown) reports success but misses its target. The write is lost or, if
	// misdirects is set, lands elsewhere in its file. With crossesFiles it lands in another file. strayWrites counts
	// such writes. hitSegment records that one landed in a log segment, and hitOtherFile that one landed in another
	// file.
	strayCountdown           int
	misdirects, crossesFiles bool
	strayWrites              int
	hitSegment, hitOtherFile bool
}

// sectorBytes is the unit that a disk writes atomically.
const sectorBytes = 512

var (
	errDisk  = errors.New("sim: the disk failed")
	errFull  = fmt.Errorf("%w: %w", errDisk, syscall.ENOSPC)
	errPower = errors.New("sim: power failure")
)

// beginMutation counts a modifying call, and returns an error if a fault makes the call fail.
func (d *disk) beginMutation() error {
	if d.afterPowerCut != nil {
		return errPower
	}
	d.mutations++
	if d.powerCutCountdown > 0 {
		d.powerCutCountdown--
		if d.powerCutCountdown == 0 {
			d.afterPowerCut = d.crash(d.rand)
			return errPower
		}
	}
	if d.failCountdown > 0 {
		if d.failCountdown > 1 {
			d.failCountdown--
			return nil
		}
		d.mutationFailed = true
		if d.failOnce {
			d.failCountdown, d.failOnce = 0, false
			d.powerCutCountdown, d.countdownAfterFailure = max(d.powerCutCountdown, d.countdownAfterFailure), 0
		}
		return errDisk
	}
	return nil
}

// failAt makes the n-th modifying call from now fail. Unless once is set, all later ones fail too.
func (d *disk) failAt(n int, once bool) {
	d.failCountdown, d.failOnce, d.countdownAfterFailure = n, once, 0
}

// noteCreated is called when a file is created or renamed. If the file is a log segment, it starts the power cut
// countdown stored in countdownAtNewSegment.
func (d *disk) noteCreated(name string) {
	if d.countdownAtNewSegment > 0 && isSegment(name) {
		d.powerCutCountdown, d.countdownAtNewSegment = d.countdownAtNewSegment, 0
	}
}

// beginRead counts a reading call, and returns an error if a fault makes the call fail.
func (d *disk) beginRead() error {
	if d.afterPowerCut != nil {
		return errPower
	}
	d.readCalls++
	if d.readFailCountdown > 0 {
		d.readFailCountdown--
		if d.readFailCountdown == 0 {
			return errDisk
		}
	}
	return nil
}

// divertWrite reports whether a fault makes this write miss its target. If the write is misdirected rather than lost,
// divertWrite performs it at the wrong place.
func (f *file) divertWrite(p []byte, at int64) bool {
	d := f.disk
	if d.strayCountdown == 0 {
		return false
	}
	d.strayCountdown--
	if d.strayCountdown > 0 {
		return false
	}
	d.strayWrites++
	sectors := len(f.inode.data) / sectorBytes
	switch {
	case !d.misdirects || d.crossesFiles && d.writeToOtherFile(f.inode, p):
	case sectors > 1:
		other := (int(at)/sectorBytes + 1 + d.mutations%(sectors-1)) % sectors
		room := len(f.inode.data) - other*sectorBytes
		f.write(p[:min(len(p), room)], int64(other*sectorBytes))
		d.hitSegment = d.hitSegment || isSegment(f.name)
	}
	return true
}

// writeToOtherFile writes p at a random sector boundary of another file, and reports whether such a file exists. The
// write is durable at once, because the code that syncs that file does not know about it.
func (d *disk) writeToOtherFile(own *inode, p []byte) bool {
	var others []string
	for _, name := range d.files() {
		if n, err := d.find(name); err == nil && n != own && len(n.data) > 0 {
			others = append(others, name)
		}
	}
	if len(others) == 0 {
		return false
	}
	name := others[d.rand.IntN(len(others))]
	n, err := d.find(name)
	if err != nil {
		return false
	}
	at := d.rand.IntN((len(n.data)+sectorBytes-1)/sectorBytes) * sectorBytes
	copy(n.data[at:], p)
	if at < len(n.synced) {
		copy(n.synced[at:], p)
	}
	d.hitOtherFile = true
	d.hitSegment = d.hitSegment || isSegment(name)
	return true
}

func isSegment(name string) bool { return strings.HasSuffix(name, ".segment") }

// clearFaults cancels all current and scheduled faults. Data that is already lost stays lost.
func (d *disk) clearFaults() {
	d.failAt(0, false)
	d.powerCutCountdown, d.countdownAtNewSegment, d.readFailCountdown, d.syncFailCountdown, d.strayCountdown, d.full, d.fakesSyncs, d.syncFailed = 0, 0, 0, 0, 0, false, false, false
}

// crash returns a new disk with the contents that survive a power cut.
func (d *disk) crash(r *rand.Rand) *disk {
	if d.afterPowerCut != nil {
		return d.afterPowerCut
	}
	lost := d.fakedSyncs > 0
	if lost && d.mustKeepWrites() {
		lost = false
		d.root.syncTree()
	}
	keep := [...]float64{0, 1, 0.5, 0.1, 0.9}[r.IntN(5)]
	return &disk{root: d.root.crash(r, keep), diskFaults: diskFaults{full: d.full, lostFakedSyncs: lost}}
}

// syncTree makes a file, or a directory and everything below it, durable.
func (n *inode) syncTree() {
	n.sync()
	for _, name := range slices.Sorted(maps.Keys(n.children)) {
		n.children[name].syncTree()
	}
}

func (n *inode) crash(r *rand.Rand, keep float64) *inode {
	c := &inode{dir: n.dir}
	if !n.dir {
		c.data = slices.Clone(n.synced)
		for at := n.dirtyFrom / sectorBytes * sectorBytes; at < n.dirtyTo; at += sectorBytes {
			end := min(at+sectorBytes, len(n.data))
			same := end <= len(n.synced) && string(n.data[at:end]) == string(n.synced[at:end])
			if same || n.lostSectors[at/sectorBytes] || !chance(r, keep) {
				continue
			}
			if grow := end - len(c.data); grow > 0 {
				c.data = append(c.data, make([]byte, grow)...)
			}
			copy(c.data[at:end], n.data[at:end])
		}
		c.synced = slices.Clone(c.data)
		return c
	}
	c.children = make(map[string]*inode)
	names := maps.Clone(n.children)
	maps.Copy(names, n.durableChildren)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		now, was := n.children[name], n.durableChildren[name]
		kept := was
		if now != was && chance(r, keep) {
			kept = now
		}
		if kept != nil {
			c.children[name] = kept.crash(r, keep)
		}
	}
	c.durableChildren = maps.Clone(c.children)
	return c
}

// clone returns a fully durable copy of a file or a directory tree, including its unsynced writes.
func (n *inode) clone() *inode {
	c := &inode{dir: n.dir, data: slices.Clone(n.data), synced: slices.Clone(n.data)}
	if n.dir {
		c.children = make(map[string]*inode)
		for _, name := range slices.Sorted(maps.Keys(n.children)) {
			c.children[name] = n.children[name].clone()
		}
		c.durableChildren = maps.Clone(c.children)
	}
	return c
}

// replace durably replaces a file or a directory with n.
func (d *disk) replace(dir, name string, n *inode) {
	if parent, err := d.find(dir); err == nil {
		parent.children[name], parent.durableChildren[name] = n, n
	}
}

// flipBit permanently flips one random bit of a file. It returns false if the file is missing or empty.
func (d *disk) flipBit(name string, r *rand.Rand) bool {
	n, err := d.find(name)
	if err != nil || len(n.data) == 0 {
		return false
	}
	bit := r.IntN(8 * len(n.data))
	n.data[bit/8] ^= 1 << (bit % 8)
	if bit/8 < len(n.synced) {
		n.synced[bit/8] ^= 1 << (bit % 8)
	}
	return true
}
