package seglog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// If a block cannot be read for copying to a new segment, it stays in its old segment, so that its readers get an error.
// That segment and all later ones cannot be recycled until the server compacts the group's log past the block.

var _ persistentlog.DamageReporter = (*Log)(nil)

// UnreadableEntries implements persistentlog.DamageReporter. It reports the blocks that could not be copied out of the
// oldest segment.
func (l *Log) UnreadableEntries() []persistentlog.Unreadable {
	if list := l.unreadable.Load(); list != nil {
		return *list
	}
	return nil
}

// noteUnreadable records that the cleaner could not read block w of the oldest segment. It logs only the first such
// block of each group. The caller must hold writeMu.
func (c *cleaner) noteUnreadable(l *Log, w blockToMove, err error) {
	if _, known := c.unreadable[w.id]; !known {
		l.options.Logger.Error("seglog: cannot read a block, so its segment is kept", "path", w.seg.path, "offset", w.offset,
			"group", uint64(w.id), "index", uint64(w.first), "error", err)
	}
	if c.unreadable == nil {
		c.unreadable = make(map[raft.GroupID]persistentlog.Unreadable)
	}
	c.unreadable[w.id] = persistentlog.Unreadable{Group: w.id, Last: w.validEnd - 1, Err: fmt.Errorf("%s offset %d: %w", w.seg.path, w.offset, err)}
	c.unreadableChanged = true
}

// publishUnreadable copies the cleaner's list of unreadable blocks to l.unreadable. It first removes the groups that
// have no block left in the oldest segment. The caller must hold writeMu and mu.
func (c *cleaner) publishUnreadable(l *Log) {
	for id := range c.unreadable {
		if g := l.groups[id]; g == nil || !g.index.usesSegment(l.segments[0]) {
			delete(c.unreadable, id)
			c.unreadableChanged = true
		}
	}
	if c.unreadableChanged {
		list := slices.SortedFunc(maps.Values(c.unreadable), func(a, b persistentlog.Unreadable) int { return cmp.Compare(a.Group, b.Group) })
		l.unreadable.Store(&list)
		c.unreadableChanged = false
	}
}

func (x *blockIndex) usesSegment(seg *segment) bool {
	return slices.ContainsFunc(x.runs, func(p blockRun) bool { return p.seg == seg })
}
