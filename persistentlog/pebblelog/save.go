package pebblelog

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Save implements persistentlog.PersistentLog. It validates all updates before it writes anything.
func (l *Log) Save(updates []persistentlog.Update) error {
	if len(updates) == 0 {
		return l.checkUsable()
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	for _, u := range updates {
		if _, err := l.loadGroup(u.Group); err != nil {
			return err
		}
	}
	if err := l.validateUpdates(updates); err != nil {
		return err
	}
	if err := l.writeBatch(l.lastSaveNumber.Load()+1, updates); err != nil {
		return err
	}
	l.saves.Add(1)
	for _, u := range updates {
		for _, b := range u.Blocks {
			l.savedBytes.Add(uint64(b.Size()))
		}
	}
	return nil
}

func (l *Log) validateUpdates(updates []persistentlog.Update) error {
	if err := storedir.CheckReadable(updates); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return persistentlog.Validate(updates, func(id raft.GroupID) *persistentlog.GroupMetadata {
		if g := l.groups[id]; g != nil {
			return g.meta
		}
		return nil
	})
}

// checkUsable returns an error if the log is closed or has stopped after a failure.
func (l *Log) checkUsable() error {
	if l.closed.Load() {
		return fmt.Errorf("%w: %s", persistentlog.ErrClosed, l.dir)
	}
	return l.fence.Check()
}

// writeBatch writes and syncs one batch that contains the pending compactions and the updates. The caller must hold
// writeMu and must have validated the updates.
//
// The in-memory metadata changes before the batch is durable. That is safe: if the batch fails, the store stops and the
// metadata is never read again.
func (l *Log) writeBatch(number uint64, updates []persistentlog.Update) error {
	l.batch.Reset()
	return l.finishBatch(number, l.buildBatch(l.batch, number, updates))
}

// finishBatch commits the current batch as the save with the given number, unless buildErr reports that building it
// failed. The caller must hold writeMu.
func (l *Log) finishBatch(number uint64, buildErr error) error {
	if buildErr != nil {
		// Nothing was written, but the in-memory metadata is now ahead of the database, so the store must stop.
		l.fence.Fail("build a batch for", l.dir, buildErr)
	} else if err := commitBatch(l.batch); err != nil {
		l.fence.Fail("commit to", l.dir, err)
	}
	// Check whether the store has stopped, because Pebble reports success even after a failed sync.
	if err := l.fence.Check(); err != nil {
		return err
	}
	if err := errors.Join(l.marker.Record(number, l.salt), l.wal.guard.afterSave()); err != nil {
		l.fence.Fail("record the save in", l.marker.Path(), err)
	}
	if err := l.fence.Check(); err != nil {
		return err
	}
	l.lastSaveNumber.Store(number)
	return nil
}

// commitBatch commits and syncs a batch. It converts a panic in Pebble to an error, after which the database must not
// be used.
func commitBatch(batch *pebble.Batch) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("pebble panicked: %v", r)
		}
	}()
	return batch.Commit(pebble.Sync)
}

func (l *Log) buildBatch(batch *pebble.Batch, number uint64, updates []persistentlog.Update) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.beginBatch(batch, number); err != nil {
		return err
	}
	for id, c := range l.pendingCompactions {
		if err := appendCompaction(batch, id, l.groups[id], c); err != nil {
			return err
		}
		delete(l.pendingCompactions, id)
	}
	for _, u := range updates {
		g := l.groups[u.Group]
		if g == nil {
			g = &groupState{meta: new(persistentlog.GroupMetadata)}
			l.groups[u.Group] = g
		}
		if err := appendUpdate(batch, g, u); err != nil {
			return err
		}
	}
	return nil
}

// beginBatch adds the two items that start every batch: the salt, which is stored only in the write-ahead log, and the
// save number.
func (l *Log) beginBatch(batch *pebble.Batch, number uint64) error {
	if err := batch.LogData(binary.LittleEndian.AppendUint32(make([]byte, 0, 4), l.salt), nil); err != nil {
		return err
	}
	return appendSaveRange(batch, l.lastSaveNumber.Load(), number)
}

// appendUpdate adds one update to the batch and applies it to the group's metadata.
func appendUpdate(batch *pebble.Batch, g *groupState, u persistentlog.Update) error {
	if err := appendRecords(batch, g, u); err != nil {
		return err
	}
	if err := appendTruncation(batch, g.meta, u); err != nil {
		return err
	}
	for _, b := range u.Blocks {
		if err := appendBlock(batch, b); err != nil {
			return err
		}
	}
	g.meta.Apply(u)
	if len(u.Blocks) > 0 {
		// Write the term runs that begin at or after this index. appendTruncation has deleted the old ones.
		from := u.Blocks[0].First()
		termRuns := g.meta.TermRuns()
		for i := len(termRuns) - 1; i >= 0 && termRuns[i].First >= from; i-- {
			if err := setTermRun(batch, u.Group, termRuns[i]); err != nil {
				return err
			}
		}
	}
	return setLogRecord(batch, u.Group, g)
}

func appendRecords(batch *pebble.Batch, g *groupState, u persistentlog.Update) error {
	var errs [3]error
	if u.Hard != nil {
		errs[0] = setWithChecksum(batch, makeKey(u.Group, kindHardState, 0), wire.AppendHardState(make([]byte, 0, 32), *u.Hard))
		g.presentRecords |= hasHardState
	}
	if u.Birth != nil {
		errs[1] = setWithChecksum(batch, makeKey(u.Group, kindBootstrap, 0), wire.AppendBootstrap(nil, *u.Birth))
		g.presentRecords |= hasBootstrap
	}
	if u.Snapshot != nil {
		errs[2] = setWithChecksum(batch, makeKey(u.Group, kindSnapshot, 0), wire.AppendSnapshotMeta(nil, *u.Snapshot))
		g.presentRecords |= hasSnapshot
	}
	return errors.Join(errs[:]...)
}

// appendTruncation deletes the records that the update replaces: the whole log for an installed snapshot, and otherwise
// everything from the index of the first new block. An existing block that overlaps the new one is kept, and readers
// ignore its replaced entries.
func appendTruncation(batch *pebble.Batch, s *persistentlog.GroupMetadata, u persistentlog.Update) error {
	if u.Installed {
		from, to := makeKey(u.Group, kindTermRun, 0), makeKey(u.Group, kindBlock+1, 0)
		return batch.DeleteRange(from[:], to[:], nil)
	}
	if len(u.Blocks) == 0 || u.Blocks[0].First() >= s.Next() {
		return nil
	}
	at := u.Blocks[0].First()
	from, to := makeKey(u.Group, kindBlock, at), makeKey(u.Group, kindBlock, s.Next())
	if err := batch.DeleteRange(from[:], to[:], nil); err != nil {
		return err
	}
	for _, run := range s.TermRuns() {
		if k := makeKey(u.Group, kindTermRun, run.First); run.First >= at {
			if err := batch.Delete(k[:], nil); err != nil {
				return err
			}
		}
	}
	for _, b := range s.Memberships() {
		if k := makeKey(u.Group, kindMembership, b.First()); b.First() >= at {
			if err := batch.Delete(k[:], nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// appendBlock copies a block's bytes directly into the batch.
func appendBlock(batch *pebble.Batch, b raft.Block) error {
	if err := setBytes(batch, makeKey(b.Group(), kindBlock, b.First()), b.Bytes()); err != nil {
		return err
	}
	if b.Kind() == raft.KindMembership {
		return setBytes(batch, makeKey(b.Group(), kindMembership, b.First()), b.Bytes())
	}
	return nil
}

func setTermRun(batch *pebble.Batch, group raft.GroupID, run raft.TermRun) error {
	var buf [9 + checksumSize]byte
	return setWithChecksum(batch, makeKey(group, kindTermRun, run.First), appendUint64(buf[:0], uint64(run.Term)))
}

func setLogRecord(batch *pebble.Batch, id raft.GroupID, g *groupState) error {
	var buf [logRecordSize + checksumSize]byte
	record := logRecord{
		first: g.meta.First(), next: g.meta.Next(), commit: g.meta.Commit(), presentRecords: g.presentRecords,
		termRunCount: uint64(len(g.meta.TermRuns())), membershipCount: uint64(len(g.meta.Memberships())),
	}
	return setWithChecksum(batch, makeKey(id, kindLog, 0), record.appendTo(buf[:0]))
}

func setWithChecksum(batch *pebble.Batch, k recordKey, record []byte) error {
	return setBytes(batch, k, appendChecksum(k, record))
}

func setBytes(batch *pebble.Batch, k recordKey, value []byte) error {
	op := batch.SetDeferred(len(k), len(value))
	copy(op.Key, k[:])
	copy(op.Value, value)
	return op.Finish()
}
