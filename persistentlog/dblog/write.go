package dblog

import (
	"math"
	"slices"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// transaction holds the arguments of one call to Database.Write.
type transaction struct {
	deleted []Range
	records []Record
}

// groupEdit is the combined effect of one Save's updates on one group.
type groupEdit struct {
	id           raft.GroupID
	deleteFrom   raft.Index   // stored blocks that contain this or a later index are deleted; 0 for none
	blocks       []raft.Block // the blocks to store after the deletion
	stateChanged bool         // true if the group's kindState record must be rewritten
}

// Save implements persistentlog.PersistentLog.
func (l *Log) Save(updates []persistentlog.Update) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil || len(updates) == 0 {
		return err
	}
	if err := storedir.CheckReadable(updates); err != nil {
		return err
	}
	if err := persistentlog.Validate(updates, l.metadataOf); err != nil {
		return err
	}
	var edits []*groupEdit
	byGroup := make(map[raft.GroupID]*groupEdit)
	for _, u := range updates {
		if byGroup[u.Group] == nil {
			byGroup[u.Group] = &groupEdit{id: u.Group}
			edits = append(edits, byGroup[u.Group])
		}
		if err := l.applyUpdate(byGroup[u.Group], u); err != nil {
			l.fence.Fail("replace entries in", l.dir, err) // Stop the log, because the in-memory metadata is now ahead of the database.
			return l.fence.Check()
		}
	}
	var t transaction
	for _, e := range edits {
		l.addEdit(&t, e)
	}
	return l.commitTransaction(&t)
}

// applyUpdate adds an update to an edit and applies it to the group's metadata.
func (l *Log) applyUpdate(e *groupEdit, u persistentlog.Update) error {
	if l.groups[e.id] == nil {
		l.groups[e.id], e.stateChanged = &groupState{meta: new(persistentlog.GroupMetadata)}, true
	}
	s := l.metadataOf(e.id)
	if u.Installed {
		e.deleteFrom, e.blocks = 1, nil
	} else if len(u.Blocks) > 0 && u.Blocks[0].First() < s.Next() {
		if err := l.truncateFrom(e, u.Blocks[0].First()); err != nil {
			return err
		}
	}
	runs, memberships := len(s.TermRuns()), len(s.Memberships())
	s.Apply(u)
	e.blocks = append(e.blocks, u.Blocks...)
	e.stateChanged = e.stateChanged || u.Hard != nil || u.Birth != nil || u.Snapshot != nil ||
		runs != len(s.TermRuns()) || memberships != len(s.Memberships())
	return nil
}

// truncateFrom removes the entries from the given index onwards. A block that begins before that index is stored again
// without the removed entries.
func (l *Log) truncateFrom(e *groupEdit, from raft.Index) error {
	if len(e.blocks) == 0 || from < e.blocks[0].First() {
		stored, err := l.readBlockContaining(e.id, from)
		if err != nil {
			return err
		}
		e.deleteFrom, e.blocks = from, []raft.Block{stored}
	}
	e.blocks = slices.DeleteFunc(e.blocks, func(b raft.Block) bool { return b.First() >= from })
	if n := len(e.blocks); n > 0 {
		e.blocks[n-1] = e.blocks[n-1].Clip(e.blocks[n-1].First(), from)
	}
	e.stateChanged = true
	return nil
}

// addEdit adds the deletions and records of an edit to a transaction.
func (l *Log) addEdit(t *transaction, e *groupEdit) {
	if e.deleteFrom != 0 {
		t.deleted = append(t.deleted, keyRange(kindBlock, e.id, e.deleteFrom, math.MaxUint64))
	}
	for _, b := range e.blocks {
		t.records = append(t.records, Record{makeKey(kindBlock, e.id, b.Next()-1), b.Bytes()})
	}
	replace := func(kind byte, content []byte, stored *uint32) {
		r, seal := withChecksum(makeKey(kind, e.id, 0), content)
		l.head.checksumTotal += uint64(seal) - uint64(*stored)
		t.records, *stored = append(t.records, r), seal
	}
	g := l.groups[e.id]
	replace(kindEnd, encodeEnd(g.meta), &g.endChecksum)
	if e.stateChanged {
		replace(kindState, encodeState(g.meta), &g.stateChecksum)
	}
}

// commitTransaction writes a transaction to the database. The in-memory state already includes it, so a failure stops
// the log.
func (l *Log) commitTransaction(t *transaction) error {
	l.head.number++
	err := l.fence.Do("write the database of", l.dir, func() error {
		return l.db.Write(t.deleted, append(t.records, l.head.encode()))
	})
	if err != nil {
		return err
	}
	return l.fence.Do("write", l.marker.Path(), func() error { return l.marker.Record(l.head.number, 0) })
}

// Compact implements persistentlog.PersistentLog. The removal is durable when Compact returns.
func (l *Log) Compact(id raft.GroupID, through raft.Index) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[id]
	if err := l.checkUsable(); err != nil || g == nil || through < g.meta.First() {
		return err
	}
	if err := g.meta.Compact(through); err != nil {
		return err
	}
	t := transaction{deleted: []Range{keyRange(kindBlock, id, 0, g.meta.First())}}
	l.addEdit(&t, &groupEdit{id: id, stateChanged: true})
	return l.commitTransaction(&t)
}

// Destroy implements persistentlog.PersistentLog.
func (l *Log) Destroy(id raft.GroupID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[id]
	if err := l.checkUsable(); err != nil || g == nil {
		return err
	}
	delete(l.groups, id)
	l.head.checksumTotal -= uint64(g.endChecksum) + uint64(g.stateChecksum)
	return l.commitTransaction(&transaction{deleted: []Range{
		keyRange(kindEnd, id, 0, 1), keyRange(kindState, id, 0, 1), keyRange(kindBlock, id, 0, math.MaxUint64),
	}})
}
