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
type blockPos struct {
	indexDelta uint32 // the block's first index, relative to the base of its blockRun
	entryCount uint32 // the number of entries in the block
	offset     uint32 // the offset of the block in the segment
	size       uint32 // the size of the block in bytes
}

// blockRun lists consecutive blocks of one group that are stored in the same segment, in index order.
type blockRun struct {
	seg       *segment
	moved     bool // true if the blocks were copied from an older segment
	baseIndex raft.Index
	blocks    []blockPos
}

func (p *blockRun) firstIndexOf(i int) raft.Index {
	return p.baseIndex + raft.Index(p.blocks[i].indexDelta)
}

// findBlock returns the position in p.blocks of the last block that begins at or before the given index, or -1 if there is none.
func (p *blockRun) findBlock(at raft.Index) int {
	return sort.Search(len(p.blocks), func(i int) bool { return p.firstIndexOf(i) > at }) - 1
}

// blockIndex maps the log indexes of one group to the positions of its blocks. A block is valid only up to the first
// index of the next block; any later entries in it were replaced. The methods also keep each segment's liveBytes and
// liveBlocks up to date.
type blockIndex struct {
	runs []blockRun
}

// blockRef is the result of looking up one block in a blockIndex.
type blockRef struct {
	seg         *segment
	first, next raft.Index // The stored block contains the entries [first, next).
	validEnd    raft.Index // Only the entries before validEnd are still part of the log.
	offset      int64
	size        int
}

// markDead subtracts the given blocks from the live counters of their segment.
func (p *blockRun) markDead(places []blockPos) {
	for _, at := range places {
		p.seg.liveBytes -= int64(at.size)
	}
	p.seg.liveBlocks -= len(places)
}

// appendBlock removes the blocks that begin at first or later, and then adds a block that begins at first.
func (x *blockIndex) appendBlock(seg *segment, moved bool, first raft.Index, at blockPos) {
	x.truncateFrom(first)
	n := len(x.runs)
	if n == 0 || x.runs[n-1].seg != seg || x.runs[n-1].moved != moved || first-x.runs[n-1].baseIndex > 1<<31 {
		x.runs = append(x.runs, blockRun{seg: seg, moved: moved, baseIndex: first})
		n++
	}
	p := &x.runs[n-1]
	at.indexDelta = uint32(first - p.baseIndex)
	p.blocks = append(p.blocks, at)
	seg.liveBytes += int64(at.size)
	seg.liveBlocks++
}

// truncateFrom removes the blocks that begin at or after the given index.
func (x *blockIndex) truncateFrom(from raft.Index) {
	for n := len(x.runs); n > 0; n-- {
		p := &x.runs[n-1]
		keep := p.findBlock(from-1) + 1
		p.markDead(p.blocks[keep:])
		p.blocks = p.blocks[:keep]
		if keep > 0 {
			return
		}
		x.runs[n-1] = blockRun{}
		x.runs = x.runs[:n-1]
	}
}

// dropBefore removes the blocks that contain only entries before first.
func (x *blockIndex) dropBefore(first raft.Index) {
	for len(x.runs) > 0 {
		p := &x.runs[0]
		keep := max(p.findBlock(first), 0)
		if keep == len(p.blocks)-1 && len(x.runs) > 1 && x.runs[1].firstIndexOf(0) <= first {
			keep++
		}
		p.markDead(p.blocks[:keep])
		p.blocks = p.blocks[keep:]
		if len(p.blocks) > 0 {
			return
		}
		x.runs = slices.Delete(x.runs, 0, 1)
	}
}

func (x *blockIndex) removeAll() {
	for i := range x.runs {
		x.runs[i].markDead(x.runs[i].blocks)
	}
	x.runs = nil
}

// restrictTo removes the blocks that lie outside the range [first, next).
func (x *blockIndex) restrictTo(first, next raft.Index) {
	if first == next {
		x.removeAll()
		return
	}
	x.truncateFrom(next)
	x.dropBefore(first)
}

// findRun returns the position in x.runs of the last run that begins at or before the given index, or -1 if there is none.
func (x *blockIndex) findRun(at raft.Index) int {
	return sort.Search(len(x.runs), func(i int) bool { return x.runs[i].firstIndexOf(0) > at }) - 1
}

// moveBlock records a new position for the block that begins at first. If the index has no such block, as happens
// during recovery, moveBlock inserts it between its neighbours.
func (x *blockIndex) moveBlock(seg *segment, first raft.Index, at blockPos) {
	n := x.findRun(first)
	var left, right blockRun
	var behind []blockRun
	if n >= 0 {
		p := x.runs[n]
		behind = slices.Clone(x.runs[n+1:])
		k := p.findBlock(first)
		if p.firstIndexOf(k) == first {
			p.markDead(p.blocks[k : k+1])
			left, right = p, p
			left.blocks, right.blocks = p.blocks[:k:k], p.blocks[k+1:]
		} else {
			left, right = p, p
			left.blocks, right.blocks = p.blocks[:k+1:k+1], p.blocks[k+1:]
		}
	} else {
		behind = slices.Clone(x.runs)
		n = 0
	}
	x.runs = x.runs[:n]
	if len(left.blocks) > 0 {
		x.runs = append(x.runs, left)
	}
	x.appendBlock(seg, true, first, at) // The later blocks were set aside above, so this call removes nothing.
	if len(right.blocks) > 0 {
		x.runs = append(x.runs, right)
	}
	x.runs = append(x.runs, behind...)
}

// blockAt returns block k of run n. next is the index after the last entry of the log.
func (x *blockIndex) blockAt(n, k int, next raft.Index) blockRef {
	p := &x.runs[n]
	at := p.blocks[k]
	f := blockRef{seg: p.seg, first: p.firstIndexOf(k), offset: int64(at.offset), size: int(at.size), validEnd: next}
	f.next = f.first + raft.Index(at.entryCount)
	if k+1 < len(p.blocks) {
		f.validEnd = p.firstIndexOf(k + 1)
	} else if n+1 < len(x.runs) {
		f.validEnd = x.runs[n+1].firstIndexOf(0)
	}
	return f
}

// forEachFrom calls do with each block, starting with the one that contains index from, until do returns false. next is
// the index after the last entry of the log.
func (x *blockIndex) forEachFrom(from, next raft.Index, do func(blockRef) bool) {
	n := x.findRun(from)
	if n < 0 {
		return
	}
	for k := x.runs[n].findBlock(from); n < len(x.runs); n, k = n+1, 0 {
		for ; k < len(x.runs[n].blocks); k++ {
			if !do(x.blockAt(n, k, next)) {
				return
			}
		}
	}
}

// forEachInSegment calls do with each block that is stored in seg, until do returns false.
func (x *blockIndex) forEachInSegment(seg *segment, next raft.Index, do func(blockRef) bool) {
	for n := range x.runs {
		if x.runs[n].seg != seg {
			continue
		}
		for k := range x.runs[n].blocks {
			if !do(x.blockAt(n, k, next)) {
				return
			}
		}
	}
}

// findGap checks that the blocks cover the range [first, next). If they do not, it returns the first missing index and
// an error.
func (x *blockIndex) findGap(first, next raft.Index) (at raft.Index, err error) {
	if first == next {
		return 0, nil
	}
	if x.findRun(first) < 0 {
		return first, fmt.Errorf("no block contains this entry, although the log extends to index %d (exclusive)", next)
	}
	x.forEachFrom(first, next, func(f blockRef) bool {
		if f.next < f.validEnd || f.validEnd == next && f.next != next {
			at, err = f.next, fmt.Errorf("the block at index %d ends before index %d, but should end before index %d (where the next block begins or the log ends)", f.first, f.next, f.validEnd)
		}
		return err == nil
	})
	return at, err
}

// appendTo appends the run as it is encoded in a segment's closing record (seal): the base index, followed by the block
// positions.
func (p *blockRun) appendTo(buf []byte) []byte {
	buf = binary.BigEndian.AppendUint64(buf, uint64(p.baseIndex))
	for _, at := range p.blocks {
		buf = binary.BigEndian.AppendUint32(buf, at.indexDelta)
		buf = binary.BigEndian.AppendUint32(buf, at.entryCount)
		buf = binary.BigEndian.AppendUint32(buf, at.offset)
		buf = binary.BigEndian.AppendUint32(buf, at.size)
	}
	return buf
}

// addSealedRun decodes a run from a segment's closing record (seal) and adds its blocks to the index.
func (x *blockIndex) addSealedRun(seg *segment, it batchItem) error {
	if len(it.data) < 8 || len(it.data)%16 != 8 {
		return fmt.Errorf("%w: a list of block positions has invalid length %d, want 8 plus a multiple of 16 bytes", errBadBatch, len(it.data))
	}
	base := raft.Index(binary.BigEndian.Uint64(it.data))
	for b := it.data[8:]; len(b) > 0; b = b[16:] {
		at := blockPos{entryCount: binary.BigEndian.Uint32(b[4:]), offset: binary.BigEndian.Uint32(b[8:]), size: binary.BigEndian.Uint32(b[12:])}
		first := base + raft.Index(binary.BigEndian.Uint32(b))
		if it.kind == itemMovedPositions {
			x.moveBlock(seg, first, at)
		} else {
			x.appendBlock(seg, false, first, at)
		}
	}
	return nil
}
