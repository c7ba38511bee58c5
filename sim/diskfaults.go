package sim

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
)

// diskFaults is what is wrong with a disk, or will be.
type diskFaults struct {
	powerCutCountdown     int   // after so many more calls that change something the power goes
	countdownAtNewSegment int   // what fuse becomes when the log begins another segment; 0: nothing
	afterPowerCut         *disk // what was left when it went; nil: it is on
	rand                  *rand.Rand
	failCountdown         int  // the n-th call that changes something from now on fails, and every one after it unless once; 0: none
	failOnce              bool // only that call fails
	countdownAfterFailure int  // what fuse becomes when it has failed; 0: nothing

	syncFailCountdown int    // the n-th sync of a file of a kind fails, once; 0: none
	syncFailSuffix    string // how its name ends
	syncFailed        bool   // it has failed: should a file get its last name with what that gave up, the power goes soon
	readFailCountdown int    // the n-th read from now on fails, once; 0: none
	full              bool   // nothing grows and nothing is made
	mutationFailed    bool   // a call that changes something has failed

	// A disk that lies reports syncs that it does not do; lied counts them. What it has not made durable goes with the power, if
	// forgive does not say that nobody could do without it: then it is made durable at the last moment.
	fakesSyncs     bool
	fakedSyncs     int
	mustKeepWrites func() bool
	lostFakedSyncs bool // the power went since, and took it along

	// The n-th write from now on is reported and never comes to pass or, if far, comes to pass somewhere else, in its file or,
	// if abroad, in another one. astray counts those that did; overlaid says that one of them has hit a segment of the log, and
	// strange that it was another file's.
	strayCountdown           int
	misdirects, crossesFiles bool
	strayWrites              int
	hitSegment, hitOtherFile bool
}

// sectorBytes is the piece that a disk writes whole or not at all.
const sectorBytes = 512

var (
	errDisk  = errors.New("sim: the disk failed")
	errFull  = fmt.Errorf("%w: %w", errDisk, syscall.ENOSPC)
	errPower = errors.New("sim: power failure")
)

// beginMutation counts a call that changes something and says whether it still comes to pass.
func (d *disk) beginMutation() error {
	if d.afterPowerCut != nil {
		return errPower
	}
	d.mutations++
	if d.powerCutCountdown > 0 {
		if d.powerCutCountdown--; d.powerCutCountdown == 0 {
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

// failAt has the n-th call from now on that changes something fail, and every one after it unless once.
func (d *disk) failAt(n int, once bool) {
	d.failCountdown, d.failOnce, d.countdownAfterFailure = n, once, 0
}

// noteCreated tells that a file was made, or got a name.
func (d *disk) noteCreated(name string) {
	if d.countdownAtNewSegment > 0 && isSegment(name) {
		d.powerCutCountdown, d.countdownAtNewSegment = d.countdownAtNewSegment, 0
	}
}

// beginRead counts a call that only reads and says whether it succeeds.
func (d *disk) beginRead() error {
	if d.afterPowerCut != nil {
		return errPower
	}
	d.readCalls++
	if d.readFailCountdown > 0 {
		if d.readFailCountdown--; d.readFailCountdown == 0 {
			return errDisk
		}
	}
	return nil
}

// divertWrite reports whether a write is one that is lost, and puts it elsewhere if it is one that is misdirected.
func (f *file) divertWrite(p []byte, at int64) bool {
	d := f.d
	if d.strayCountdown == 0 {
		return false
	}
	if d.strayCountdown--; d.strayCountdown > 0 {
		return false
	}
	d.strayWrites++
	sectors := len(f.n.data) / sectorBytes
	switch {
	case !d.misdirects || d.crossesFiles && d.writeToOtherFile(f.n, p):
	case sectors > 1:
		other := (int(at)/sectorBytes + 1 + d.mutations%(sectors-1)) % sectors
		room := len(f.n.data) - other*sectorBytes
		f.write(p[:min(len(p), room)], int64(other*sectorBytes))
		d.hitSegment = d.hitSegment || isSegment(f.name)
	}
	return true
}

// writeToOtherFile puts a write into another file than its own, from a sector's beginning on, and reports whether there is one. It is durable
// there: nobody who syncs that file knows of it.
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

// clearFaults ends what was to fail; what the disk has lost by then stays lost.
func (d *disk) clearFaults() {
	d.failAt(0, false)
	d.powerCutCountdown, d.countdownAtNewSegment, d.readFailCountdown, d.syncFailCountdown, d.strayCountdown, d.full, d.fakesSyncs, d.syncFailed = 0, 0, 0, 0, 0, false, false, false
}

// crash returns what a power cut leaves.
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

// syncTree makes everything durable after all.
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

// clone returns a file or a directory as it is now, with all that was written and not synced.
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

// replace puts a file or a directory in the place of another, durably.
func (d *disk) replace(dir, name string, n *inode) {
	if parent, err := d.find(dir); err == nil {
		parent.children[name], parent.durableChildren[name] = n, n
	}
}

// flipBit changes one bit of a file for good.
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
