package pebblelog

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// compaction lists the records of a group that the next batch must delete.
type compaction struct {
	blocksBefore raft.Index  // Blocks that begin before this index are deleted.
	keys         []recordKey // the keys of the term runs and memberships to delete
}

// Compact implements persistentlog.PersistentLog. It does not sync: the removal is written to disk by a later Save for
// any group, or by Close.
func (l *Log) Compact(id raft.GroupID, through raft.Index) error {
	if err := l.checkUsable(); err != nil {
		return err
	}
	g, err := l.lockAndLoadGroup(id)
	if err != nil || g == nil {
		return err
	}
	l.mu.Lock()
	first := min(through+1, g.meta.Next())
	l.mu.Unlock()
	border, err := l.findBlockStart(id, first)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if through < g.meta.First() {
		return nil
	}
	runs, memberships := g.meta.TermRuns(), g.meta.Memberships()
	c := l.pendingCompactions[id]
	for _, run := range runs {
		if run.First < first {
			c.keys = append(c.keys, makeKey(id, kindTermRun, run.First))
		}
	}
	for _, b := range memberships {
		if b.First() < first {
			c.keys = append(c.keys, makeKey(id, kindMembership, b.First()))
		}
	}
	if err := g.meta.Compact(through); err != nil {
		return err
	}
	if g.meta.First() == g.meta.Next() {
		border = g.meta.First() // The log is empty, so no block has to be kept.
	}
	c.blocksBefore = max(c.blocksBefore, border)
	l.pendingCompactions[id] = c
	return nil
}

// lockAndLoadGroup is like loadGroup, for callers that do not hold writeMu.
func (l *Log) lockAndLoadGroup(id raft.GroupID) (*groupState, error) {
	l.mu.Lock()
	g := l.groups[id]
	l.mu.Unlock()
	if g != nil {
		return g, nil
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	return l.loadGroup(id)
}

// findBlockStart returns the first index of the block that contains the given index.
func (l *Log) findBlockStart(id raft.GroupID, index raft.Index) (_ raft.Index, err error) {
	r, err := l.newGroupReader(id)
	if err != nil {
		return 0, err
	}
	defer r.close(&err)
	seek := makeKey(id, kindBlock, index+1)
	r.it.SeekLT(seek[:])
	if at, ok := r.currentIndex(kindBlock); ok {
		return at, nil
	}
	return index, r.iteratorError(index)
}

// appendCompaction adds the deletions that Compact has queued to a batch.
func appendCompaction(batch *pebble.Batch, id raft.GroupID, g *groupState, c compaction) error {
	from, to := makeKey(id, kindBlock, 0), makeKey(id, kindBlock, c.blocksBefore)
	if err := batch.DeleteRange(from[:], to[:], nil); err != nil {
		return err
	}
	for _, k := range c.keys {
		if err := batch.Delete(k[:], nil); err != nil {
			return err
		}
	}
	if termRuns := g.meta.TermRuns(); len(termRuns) > 0 {
		if err := setTermRun(batch, id, termRuns[0]); err != nil {
			return err
		}
	}
	return setLogRecord(batch, id, g)
}

// Destroy implements persistentlog.PersistentLog.
func (l *Log) Destroy(id raft.GroupID) error {
	if id == 0 {
		return fmt.Errorf("%w: the group id must not be 0", persistentlog.ErrBadUpdate)
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	l.mu.Lock()
	delete(l.groups, id)
	delete(l.pendingCompactions, id)
	l.mu.Unlock()
	batch := l.batch
	batch.Reset()
	number := l.lastSaveNumber.Load() + 1
	err := l.beginBatch(batch, number)
	if err == nil {
		from, end := makeKey(id, 0, 0), groupEndKey(id)
		if end == nil { // The highest group id has no successor, so end the range after its last record kind.
			last := makeKey(id, 0xff, 0)
			end = last[:]
		}
		err = batch.DeleteRange(from[:], end, nil)
	}
	return l.finishBatch(number, err)
}
