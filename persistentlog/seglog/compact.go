package seglog

import (
	"fmt"
	"io"
	"slices"

	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Compact implements persistentlog.PersistentLog. The removal is written to disk by a later Save for any group, or by
// Close. If disk space is low, Compact writes it at once: a server with a full disk makes no further Save.
func (l *Log) Compact(id raft.GroupID, through raft.Index) error {
	if err := l.checkUsable(); err != nil {
		return err
	}
	if err := l.queueCompaction(id, through); err != nil || !l.reserve.IsLow() {
		return err
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.mu.Lock()
	pending := len(l.pendingCompactions) > 0
	l.mu.Unlock()
	if err := l.checkUsable(); err != nil || !pending {
		return err
	}
	return l.writeBatch(nil)
}

func (l *Log) queueCompaction(id raft.GroupID, through raft.Index) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[id]
	if g == nil || through < g.meta.First() {
		return nil
	}
	if err := g.meta.Compact(through); err != nil {
		return fmt.Errorf("seglog: group %d in %s: %w", id, l.dir, err)
	}
	if !g.compactionPending {
		g.compactionPending = true
		l.pendingCompactions = append(l.pendingCompactions, id)
	}
	return nil
}

// addCompactions adds the compactions that Compact has queued to the current batch.
func (l *Log) addCompactions() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range l.pendingCompactions {
		g := l.groups[id]
		if g == nil || !g.compactionPending {
			continue // The group was destroyed after Compact, and may have been created again.
		}
		g.compactionPending = false
		first := g.meta.First()
		l.batch.addUint64(itemCompact, id, uint64(first))
		l.batch.compactions = append(l.batch.compactions, compaction{g, first})
	}
	l.pendingCompactions = l.pendingCompactions[:0]
}

// recycleSegments recycles the oldest segments while they contain no live blocks, and then decides whether the cleaner
// should empty the oldest remaining one. Segments must be recycled oldest first: a later segment may record that a
// block in an earlier one was replaced, and without that record the old block would reappear. The caller must hold
// writeMu.
func (l *Log) recycleSegments() error {
	for {
		l.mu.Lock()
		l.cleaner.publishUnreadable(l)
		oldest := l.segments[0]
		if len(l.segments) == 1 || oldest.liveBlocks > 0 || oldest.readers > 0 {
			l.cleaner.chooseVictim(l)
			l.mu.Unlock()
			return nil
		}
		l.segments = slices.Delete(l.segments, 0, 1)
		l.mu.Unlock()
		if err := l.fence.Do("close", oldest.path, oldest.close); err != nil {
			return err
		}
		if err := l.spares.recycle(oldest); err != nil {
			return err
		}
	}
}

// cleaner copies the live blocks of the oldest segment to the newest one when most of the stored data is garbage.
// Log.writeMu guards it.
type cleaner struct {
	victim          *segment // the segment being emptied, or nil
	remainingGroups []raft.GroupID

	unreadable        map[raft.GroupID]persistentlog.Unreadable // each group's last unreadable block in the oldest segment
	unreadableChanged bool
}

const (
	// With each save, the cleaner copies live blocks of about twice the save's size, so that it keeps up with new
	// writes. These constants bound that amount.
	movedBytesMin = 64 << 10
	movedBytesMax = 1 << 20
)

// chooseVictim decides whether the oldest segment should be emptied. The caller must hold writeMu and mu.
func (c *cleaner) chooseVictim(l *Log) {
	var used, live int64
	for _, seg := range l.segments[:len(l.segments)-1] {
		used += seg.usedBytes
		live += seg.liveBytes
	}
	oldest := l.segments[0]
	segmentBytes := max(int64(l.options.SegmentBytes), l.newestSegment().bytesMin())
	if used <= 2*live+2*segmentBytes || len(l.segments) < 3 {
		c.victim = nil
		return
	}
	if c.victim == oldest {
		return
	}
	c.victim, c.remainingGroups = oldest, c.remainingGroups[:0]
	for id, g := range l.groups {
		if g.index.usesSegment(oldest) {
			c.remainingGroups = append(c.remainingGroups, id)
		}
	}
	slices.Sort(c.remainingGroups)
}

// addMovedBlocks copies some live blocks from the segment being emptied into the current batch. The copies must precede
// the updates, because an update may replace those blocks.
func (l *Log) addMovedBlocks(updates []persistentlog.Update) {
	c, o := &l.cleaner, &l.batch
	if c.victim == nil {
		return
	}
	bytes := 0
	for _, u := range updates {
		for _, b := range u.Blocks {
			bytes += 2 * b.Size()
		}
	}
	l.mu.Lock()
	wanted := c.selectBlocks(l, min(max(bytes, movedBytesMin), movedBytesMax))
	l.mu.Unlock()
	for _, w := range wanted {
		record, err := l.readBlockToMove(w)
		if descriptors.Exhausted(err) {
			c.victim = nil // nothing is damaged, so the next save starts over
			return
		} else if err != nil {
			c.noteUnreadable(l, w, err)
			continue
		}
		offset := o.addItem(itemMovedBlock, w.id, record)
		at := blockPos{entryCount: uint32(w.next - w.first), offset: uint32(offset), size: uint32(w.size)}
		o.movedBlocks = append(o.movedBlocks, movedBlock{w.group, w.first, at})
	}
}

func (l *Log) readBlockToMove(w blockToMove) ([]byte, error) {
	record := make([]byte, w.size)
	if err := l.readAt(w.seg, record, w.offset); err != nil {
		return nil, err
	}
	b, err := raft.ParseBlock(record)
	if err == nil && (b.Group() != w.id || b.First() != w.first) {
		err = fmt.Errorf("found the wrong block (group %d, index %d)", b.Group(), b.First())
	}
	return record, err
}

// blockToMove is a block that the cleaner has selected for copying.
type blockToMove struct {
	blockRef
	id    raft.GroupID
	group *groupState
}

// selectBlocks selects about budget bytes of live blocks from the segment being emptied, one group after another. The
// caller must hold mu.
func (c *cleaner) selectBlocks(l *Log, budget int) (wanted []blockToMove) {
	for len(c.remainingGroups) > 0 && budget > 0 {
		id := c.remainingGroups[0]
		more := false
		if g := l.groups[id]; g != nil {
			first, next := g.meta.First(), g.meta.Next()
			g.index.forEachInSegment(c.victim, next, func(f blockRef) bool {
				if f.validEnd <= first {
					return true // The block was compacted, and the current batch records that.
				}
				if f.first <= c.unreadable[id].Last {
					return true // Skip it: the group must be compacted past its last unreadable block anyway.
				}
				if budget <= 0 {
					more = true
					return false
				}
				wanted = append(wanted, blockToMove{f, id, g})
				budget -= f.size
				return true
			})
		}
		if more {
			break
		}
		c.remainingGroups = c.remainingGroups[1:]
	}
	return wanted
}

// readAt fills b from the given offset of a segment. The caller must ensure that the segment is not recycled during the
// call.
func (l *Log) readAt(seg *segment, b []byte, at int64) error {
	file, err := seg.openForRead(l.fs)
	if err != nil {
		return err
	}
	n, err := file.ReadAt(b, at)
	if n == len(b) {
		return nil
	}
	if err == nil {
		err = io.ErrUnexpectedEOF
	}
	return err
}
