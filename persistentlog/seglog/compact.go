package seglog

import (
	"fmt"
	"io"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Compact implements persistentlog.PersistentLog. It does not sync: the removal is written to disk by a later Save for
// any group, or by Close.
func (l *Log) Compact(id raft.GroupID, through raft.Index) error {
	if err := l.usable(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[id]
	if g == nil || through < g.spine.First() {
		return nil
	}
	if err := g.spine.Compact(through); err != nil {
		return fmt.Errorf("seglog: group %d in %s: %w", id, l.dir, err)
	}
	if !g.noted {
		g.noted = true
		l.noted = append(l.noted, id)
	}
	return nil
}

// addCompactions adds the compactions that Compact has queued to the current batch.
func (l *Log) addCompactions() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range l.noted {
		g := l.groups[id]
		if g == nil || !g.noted {
			continue // The group was destroyed after Compact, and may have been created again.
		}
		g.noted = false
		first := g.spine.First()
		l.out.number(itemCompact, id, uint64(first))
		l.out.cuts = append(l.out.cuts, cut{g, first})
	}
	l.noted = l.noted[:0]
}

// recycleSegments recycles the oldest segments while they contain no live blocks, and then updates the cleaner's
// victim. Segments must be recycled oldest first: a later segment may record that a block in an earlier one was
// replaced, and without that record the old block would reappear. The caller must hold writeMu.
func (l *Log) retire() error {
	for {
		l.mu.Lock()
		oldest := l.files[0]
		if len(l.files) == 1 || oldest.count > 0 || oldest.readers > 0 {
			l.clean.judge(l)
			l.mu.Unlock()
			return nil
		}
		l.files = slices.Delete(l.files, 0, 1)
		l.mu.Unlock()
		if err := l.fence.Do("close", oldest.path, oldest.close); err != nil {
			return err
		}
		if err := l.spares.give(oldest); err != nil {
			return err
		}
	}
}

// cleaner copies the live blocks of the oldest segment to the newest one when most of the stored data is garbage.
// Log.writeMu guards it.
type cleaner struct {
	victim *segment // the segment being emptied, or nil
	groups []raft.GroupID
	failed *segment // a segment with an unreadable block; it is kept, so that readers of the block get an error
}

const (
	// Each save copies about twice its own size, within these bounds, so that cleaning keeps up with new writes.
	movedBytesMin = 64 << 10
	movedBytesMax = 1 << 20
)

// chooseVictim decides whether the oldest segment should be emptied. The caller must hold writeMu and mu.
func (c *cleaner) judge(l *Log) {
	var used, live int64
	for _, seg := range l.files[:len(l.files)-1] {
		used += seg.used
		live += seg.live
	}
	oldest := l.files[0]
	if used <= 2*live+2*int64(l.options.SegmentBytes) || oldest == c.failed || len(l.files) < 3 {
		c.victim = nil
		return
	}
	if c.victim == oldest {
		return
	}
	c.victim, c.groups = oldest, c.groups[:0]
	for id, g := range l.groups {
		if slices.ContainsFunc(g.index.parts, func(p part) bool { return p.seg == oldest }) {
			c.groups = append(c.groups, id)
		}
	}
	slices.Sort(c.groups)
}

// addMovedBlocks copies some of the victim's live blocks into the current batch. They must precede the updates, because
// an update may replace them.
func (l *Log) addMoved(updates []persistentlog.Update) {
	c, o := &l.clean, &l.out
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
	wanted := c.choose(l, min(max(bytes, movedBytesMin), movedBytesMax))
	l.mu.Unlock()
	for _, w := range wanted {
		record := make([]byte, w.size)
		if err := l.readAt(w.seg, record, w.offset); err != nil {
			c.fail(l, w, err)
			return
		}
		b, err := persistentlog.OpenBlock(record)
		if err != nil || b.Group() != w.id || b.First() != w.first {
			c.fail(l, w, fmt.Errorf("invalid or unexpected block (group %d index %d): %w", b.Group(), b.First(), err))
			return
		}
		offset := o.item(itemMoved, w.id, record)
		at := place{count: uint32(w.next - w.first), offset: uint32(offset), size: uint32(w.size)}
		o.moved = append(o.moved, moved{w.group, w.first, at})
	}
}

func (c *cleaner) fail(l *Log, w chosen, err error) {
	l.options.Logger.Error("seglog: cannot read a block, so its segment is kept", "path", w.seg.path, "offset", w.offset,
		"group", uint64(w.id), "index", uint64(w.first), "error", err)
	c.failed, c.victim = w.seg, nil
}

// blockToMove is a block that the cleaner has selected for copying.
type chosen struct {
	found
	id    raft.GroupID
	group *group
}

// selectBlocks selects about budget bytes of live blocks from the victim, one group after another. The caller must hold
// mu.
func (c *cleaner) choose(l *Log, budget int) (wanted []chosen) {
	for len(c.groups) > 0 && budget > 0 {
		id := c.groups[0]
		more := false
		if g := l.groups[id]; g != nil {
			first, next := g.spine.First(), g.spine.Next()
			g.index.in(c.victim, next, func(f found) bool {
				if f.end <= first {
					return true // The block was compacted, and the current batch records that.
				}
				if budget <= 0 {
					more = true
					return false
				}
				wanted = append(wanted, chosen{f, id, g})
				budget -= f.size
				return true
			})
		}
		if more {
			break
		}
		c.groups = c.groups[1:]
	}
	return wanted
}

// readAt fills b from the given offset of a segment. The caller must ensure that the segment is not recycled during the
// call.
func (l *Log) readAt(seg *segment, b []byte, at int64) error {
	file, err := seg.reader(l.fs)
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
