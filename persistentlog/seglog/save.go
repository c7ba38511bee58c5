package seglog

import (
	"encoding/binary"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
	"github.com/oarlock/oarlock/raft"
)

// batchBufferBytesMax is the largest batch buffer that is kept for reuse.
const outBytesKept = 8 << 20

// batchBuilder holds the batch that is being built: its encoded bytes, and the changes to make to the block index once
// the batch is durable. Log.writeMu guards Log.batch.
type out struct {
	buf    []byte
	items  int
	cuts   []cut
	moved  []moved
	places []place // the positions of the updates' blocks, in order and relative to the start of the batch
}

// compaction is the new first index of a group, as recorded in the batch.
type cut struct {
	group *group
	first raft.Index
}

// movedBlock is a block that the batch copies from an older segment.
type moved struct {
	group *group
	first raft.Index
	at    place
}

func (o *out) reset() {
	if cap(o.buf) > outBytesKept {
		o.buf = nil
	}
	o.buf, o.items = beginBatch(o.buf[:0]), 0
	o.cuts, o.moved, o.places = o.cuts[:0], o.moved[:0], o.places[:0]
}

// addItem appends an item and returns the offset of its data in the batch.
func (o *out) item(kind itemKind, group raft.GroupID, data []byte) (offset int) {
	at := len(o.buf)
	o.buf = append(appendItem(o.buf, kind, group), data...)
	o.end(at)
	return at + itemHeaderSize
}

// addUint64 appends an item whose data is one integer.
func (o *out) number(kind itemKind, group raft.GroupID, value uint64) {
	at := len(o.buf)
	o.buf = binary.BigEndian.AppendUint64(appendItem(o.buf, kind, group), value)
	o.end(at)
}

func (o *out) end(at int) {
	o.buf = endItem(o.buf, at)
	o.items++
}

// Save implements persistentlog.PersistentLog. It validates all updates before it writes anything.
func (l *Log) Save(updates []persistentlog.Update) error {
	if len(updates) == 0 {
		return l.usable()
	}
	l.writer.Lock()
	defer l.writer.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if err := l.validate(updates); err != nil {
		return err
	}
	if err := l.write(updates); err != nil {
		return err
	}
	l.saves.Add(1)
	return nil
}

func (l *Log) validate(updates []persistentlog.Update) error {
	if err := storedir.CheckReadable(updates); err != nil {
		return err
	}
	bytes := 0
	for _, u := range updates {
		for _, b := range u.Blocks {
			bytes += b.Size()
		}
	}
	if bytes > batchBytesMax/2 {
		return fmt.Errorf("%w: %d bytes of blocks in one save exceed the limit of %d", persistentlog.ErrBadUpdate, bytes, batchBytesMax/2)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return persistentlog.Validate(updates, l.spineOf)
}

// writeBatch writes one batch that contains the pending compactions, any blocks that the cleaner copies, and the
// updates. Once the batch is durable, writeBatch applies it to the in-memory state. The caller must hold writeMu and
// must have validated the updates.
func (l *Log) write(updates []persistentlog.Update) error {
	o := &l.out
	o.reset()
	l.addCompactions()
	l.addMoved(updates)
	for i := range updates {
		o.add(&updates[i])
	}
	at, err := l.commit()
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.settle(updates, uint32(at))
	l.mu.Unlock()
	return l.retire()
}

// addUpdate appends the items of one update, in the order in which GroupMetadata.Apply applies them.
func (o *out) add(u *persistentlog.Update) {
	at := len(o.buf)
	if u.Hard != nil {
		o.buf = wire.AppendHardState(appendItem(o.buf, itemHard, u.Group), *u.Hard)
		o.end(at)
	}
	if u.Birth != nil {
		o.item(itemBirth, u.Group, wire.AppendBirth(nil, *u.Birth))
	}
	if u.Snapshot != nil {
		kind := itemTaken
		if u.Installed {
			kind = itemInstalled
		}
		o.item(kind, u.Group, wire.AppendSnapshotMeta(nil, *u.Snapshot))
	}
	for i := range u.Blocks {
		b := &u.Blocks[i]
		offset := o.item(itemBlock, u.Group, b.Bytes())
		o.places = append(o.places, place{count: uint32(b.Next() - b.First()), offset: uint32(offset), size: uint32(b.Size())})
	}
	if u.Commit != 0 {
		o.number(itemCommit, u.Group, uint64(u.Commit))
	}
	if len(o.buf) == at {
		o.item(itemNothing, u.Group, nil)
	}
}

// commitBatch writes the current batch to the newest segment, syncs it, and returns its offset. If commitBatch fails,
// the in-memory state is unchanged and the store accepts no more writes.
func (l *Log) commit() (at int64, err error) {
	o := &l.out
	o.buf = padBatch(o.buf, 0)
	size := int64(len(o.buf))
	head := l.head()
	if head.used+size > head.room && head.used > head.begin {
		if err := l.rotate(); err != nil {
			return 0, err
		}
		head = l.head()
	}
	number := l.number.Load() + 1
	sum := sealBatch(o.buf, head.salt, head.used, number, batchSave, o.items)
	if err := l.append(head, o.buf); err != nil {
		return 0, err
	}
	at = head.used
	head.used += size
	l.spares.pace.Wrote(size)
	if ready := l.options.prepareAt(head.room); at < ready && head.used >= ready {
		l.spares.wake()
	}
	return at, l.acknowledge(number, sum)
}

// appendAndSync writes b at the end of a segment and syncs the file. It does not advance seg.usedBytes.
func (l *Log) append(seg *segment, b []byte) error {
	if l.fence.Down() {
		return l.fence.Check()
	}
	o := l.fence.Begin("write", seg.path)
	_, err := seg.file.WriteAt(b, seg.used)
	if err == nil {
		l.syncs.Add(1)
		err = seg.file.SyncData()
	}
	l.fence.End(o)
	if err != nil {
		l.fence.Fail("write or sync", seg.path, err)
		return l.fence.Check()
	}
	return nil
}

// markDurable records a durable save in the sync marker.
func (l *Log) acknowledge(number uint64, sum uint32) error {
	if err := l.fence.Do("record the save in", l.witness.Path(), func() error { return l.witness.Note(number, sum) }); err != nil {
		return err
	}
	l.number.Store(number)
	return nil
}

// newestSegment returns the segment that receives new batches.
func (l *Log) head() *segment { return l.files[len(l.files)-1] }

// applyBatch applies a durable batch to the in-memory state. at is the batch's offset in the newest segment. The caller
// must hold mu.
func (l *Log) settle(updates []persistentlog.Update, at uint32) {
	o, head := &l.out, l.head()
	for _, c := range o.cuts {
		c.group.cut(c.first)
	}
	for _, m := range o.moved {
		m.at.offset += at
		m.group.index.move(head, m.first, m.at)
		l.movedBytes.Add(uint64(m.at.size))
	}
	places := o.places
	for i := range updates {
		u := &updates[i]
		g := l.groups[u.Group]
		if g == nil {
			g = &group{spine: new(persistentlog.Spine)}
			l.groups[u.Group] = g
		}
		g.spine.Apply(*u)
		if u.Installed {
			g.index.clear()
		}
		for k := range u.Blocks {
			p := places[k]
			p.offset += at
			g.index.append(head, false, u.Blocks[k].First(), p)
			l.savedBytes.Add(uint64(p.size))
		}
		places = places[len(u.Blocks):]
	}
}

// dropBlocksBefore removes the blocks that precede index first from the group's block index.
func (g *group) cut(first raft.Index) {
	if first == g.spine.Next() {
		g.index.clear()
		return
	}
	g.index.cut(first)
}

// Destroy implements persistentlog.PersistentLog.
func (l *Log) Destroy(id raft.GroupID) error {
	if id == 0 {
		return fmt.Errorf("%w: the group id must not be 0", persistentlog.ErrBadUpdate)
	}
	l.writer.Lock()
	defer l.writer.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	l.out.reset()
	l.out.item(itemDestroy, id, nil)
	if _, err := l.commit(); err != nil {
		return err
	}
	l.mu.Lock()
	if g := l.groups[id]; g != nil {
		g.index.clear()
		delete(l.groups, id)
	}
	l.mu.Unlock()
	return l.retire()
}
