package seglog

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/raft"
)

// blockPos is the position of one block in a segment. It takes only 16 bytes, because the index has one for every live
// block.
type place struct {
	delta  uint32 // the block's first index, relative to the base of its blockRun
	count  uint32 // the number of entries in the block
	offset uint32 // the offset of the block in the segment
	size   uint32 // the size of the block in bytes
}

// blockRun lists consecutive blocks of one group that are stored in the same segment, in index order.
type part struct {
	seg    *segment
	moved  bool // true if the blocks were copied from an older segment
	base   raft.Index
	places []place
}

func (p *part) first(i int) raft.Index { return p.base + raft.Index(p.places[i].delta) }

// findBlock returns the number of the last block that begins at or before the given index, or -1 if there is none.
func (p *part) holding(at raft.Index) int {
	return sort.Search(len(p.places), func(i int) bool { return p.first(i) > at }) - 1
}

// blockIndex maps the log indexes of one group to the positions of its blocks. A block is valid only up to the first
// index of the next block; any later entries in it were replaced. The methods also keep each segment's liveBytes and
// liveBlocks up to date.
type index struct {
	parts []part
}

// blockRef is the result of looking up one block in a blockIndex.
type found struct {
	seg         *segment
	first, next raft.Index // The stored block contains the entries [first, next).
	end         raft.Index // Only the entries before end are still part of the log.
	offset      int64
	size        int
}

// markDead subtracts the given blocks from the live counters of their segment.
func (p *part) drop(places []place) {
	for _, at := range places {
		p.seg.live -= int64(at.size)
	}
	p.seg.count -= len(places)
}

// appendBlock removes the blocks that begin at first or later, and then adds a block that begins at first.
func (x *index) append(seg *segment, moved bool, first raft.Index, at place) {
	x.truncate(first)
	n := len(x.parts)
	if n == 0 || x.parts[n-1].seg != seg || x.parts[n-1].moved != moved || first-x.parts[n-1].base > 1<<31 {
		x.parts = append(x.parts, part{seg: seg, moved: moved, base: first})
		n++
	}
	p := &x.parts[n-1]
	at.delta = uint32(first - p.base)
	p.places = append(p.places, at)
	seg.live += int64(at.size)
	seg.count++
}

// truncateFrom removes the blocks that begin at or after the given index.
func (x *index) truncate(from raft.Index) {
	for n := len(x.parts); n > 0; n-- {
		p := &x.parts[n-1]
		keep := p.holding(from-1) + 1
		p.drop(p.places[keep:])
		p.places = p.places[:keep]
		if keep > 0 {
			return
		}
		x.parts[n-1] = part{}
		x.parts = x.parts[:n-1]
	}
}

// dropBefore removes the blocks that contain only entries before first.
func (x *index) cut(first raft.Index) {
	for len(x.parts) > 0 {
		p := &x.parts[0]
		keep := max(p.holding(first), 0)
		if keep == len(p.places)-1 && len(x.parts) > 1 && x.parts[1].first(0) <= first {
			keep++
		}
		p.drop(p.places[:keep])
		p.places = p.places[keep:]
		if len(p.places) > 0 {
			return
		}
		x.parts = slices.Delete(x.parts, 0, 1)
	}
}

func (x *index) clear() {
	for i := range x.parts {
		x.parts[i].drop(x.parts[i].places)
	}
	x.parts = nil
}

// restrictTo removes the blocks that lie outside the range [first, next).
func (x *index) clip(first, next raft.Index) {
	if first == next {
		x.clear()
		return
	}
	x.truncate(next)
	x.cut(first)
}

// findRun returns the number of the last run that begins at or before the given index, or -1 if there is none.
func (x *index) partHolding(at raft.Index) int {
	return sort.Search(len(x.parts), func(i int) bool { return x.parts[i].first(0) > at }) - 1
}

// moveBlock records a new position for the block that begins at first. If the index has no such block, as happens
// during recovery, moveBlock inserts it between its neighbours.
func (x *index) move(seg *segment, first raft.Index, at place) {
	n := x.partHolding(first)
	var left, right part
	var behind []part
	if n >= 0 {
		p := x.parts[n]
		behind = slices.Clone(x.parts[n+1:])
		k := p.holding(first)
		if p.first(k) == first {
			p.drop(p.places[k : k+1])
			left, right = p, p
			left.places, right.places = p.places[:k:k], p.places[k+1:]
		} else {
			left, right = p, p
			left.places, right.places = p.places[:k+1:k+1], p.places[k+1:]
		}
	} else {
		behind = slices.Clone(x.parts)
		n = 0
	}
	x.parts = x.parts[:n]
	if len(left.places) > 0 {
		x.parts = append(x.parts, left)
	}
	x.append(seg, true, first, at) // The later blocks were set aside above, so this call removes nothing.
	if len(right.places) > 0 {
		x.parts = append(x.parts, right)
	}
	x.parts = append(x.parts, behind...)
}

// blockAt returns block k of run n. next is the index after the last entry of the log.
func (x *index) at(n, k int, next raft.Index) found {
	p := &x.parts[n]
	at := p.places[k]
	f := found{seg: p.seg, first: p.first(k), offset: int64(at.offset), size: int(at.size), end: next}
	f.next = f.first + raft.Index(at.count)
	if k+1 < len(p.places) {
		f.end = p.first(k + 1)
	} else if n+1 < len(x.parts) {
		f.end = x.parts[n+1].first(0)
	}
	return f
}

// forEachFrom calls do with each block, starting with the one that contains index from, until do returns false. next is
// the index after the last entry of the log.
func (x *index) walk(from, next raft.Index, do func(found) bool) {
	n := x.partHolding(from)
	if n < 0 {
		return
	}
	for k := x.parts[n].holding(from); n < len(x.parts); n, k = n+1, 0 {
		for ; k < len(x.parts[n].places); k++ {
			if !do(x.at(n, k, next)) {
				return
			}
		}
	}
}

// forEachInSegment calls do with each block that is stored in seg, until do returns false.
func (x *index) in(seg *segment, next raft.Index, do func(found) bool) {
	for n := range x.parts {
		if x.parts[n].seg != seg {
			continue
		}
		for k := range x.parts[n].places {
			if !do(x.at(n, k, next)) {
				return
			}
		}
	}
}

// findGap checks that the blocks cover the range [first, next). If they do not, it returns the first missing index and
// an error.
func (x *index) check(first, next raft.Index) (at raft.Index, err error) {
	if first == next {
		return 0, nil
	}
	if x.partHolding(first) < 0 {
		return first, fmt.Errorf("no block contains this entry, although the log extends to index %d (exclusive)", next)
	}
	x.walk(first, next, func(f found) bool {
		if f.next < f.end || f.end == next && f.next != next {
			at, err = f.next, fmt.Errorf("the block at index %d ends before index %d, but should end before index %d (where the next block begins or the log ends)", f.first, f.next, f.end)
		}
		return err == nil
	})
	return at, err
}

// appendTo appends the run as it is encoded in a seal: the base index, followed by the block positions.
func (p *part) appendTo(buf []byte) []byte {
	buf = binary.BigEndian.AppendUint64(buf, uint64(p.base))
	for _, at := range p.places {
		buf = binary.BigEndian.AppendUint32(buf, at.delta)
		buf = binary.BigEndian.AppendUint32(buf, at.count)
		buf = binary.BigEndian.AppendUint32(buf, at.offset)
		buf = binary.BigEndian.AppendUint32(buf, at.size)
	}
	return buf
}

// addSealedRun decodes a run from a seal and adds its blocks to the index.
func (x *index) addPart(seg *segment, it item) error {
	if len(it.data) < 8 || len(it.data)%16 != 8 {
		return fmt.Errorf("%w: a list of block positions has invalid length %d, want 8 plus a multiple of 16 bytes", errBadBatch, len(it.data))
	}
	base := raft.Index(binary.BigEndian.Uint64(it.data))
	for b := it.data[8:]; len(b) > 0; b = b[16:] {
		at := place{count: binary.BigEndian.Uint32(b[4:]), offset: binary.BigEndian.Uint32(b[8:]), size: binary.BigEndian.Uint32(b[12:])}
		first := base + raft.Index(binary.BigEndian.Uint32(b))
		if it.kind == itemMovedPlace {
			x.move(seg, first, at)
		} else {
			x.append(seg, false, first, at)
		}
	}
	return nil
}
