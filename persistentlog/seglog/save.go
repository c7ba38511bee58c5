package seglog

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// batchBufferBytesMax is the largest batch buffer that is kept for reuse.
const batchBufferBytesMax = 8 << 20

// batchBuilder holds the batch that is being built: its encoded bytes, and the changes to make to the block index once
// the batch is durable. Log.writeMu guards Log.batch.
type batchBuilder struct {
	buf         []byte
	itemCount   int
	compactions []compaction
	movedBlocks []movedBlock
	positions   []blockPos // the positions of the updates' blocks, in order and relative to the start of the batch
	gaps        []gap      // the large blocks, which commitBatch copies into buf
}

// compaction is the new first index of a group, as recorded in the batch.
type compaction struct {
	group *groupState
	first raft.Index
}

// movedBlock is a block that the batch copies from an older segment.
type movedBlock struct {
	group *groupState
	first raft.Index
	pos   blockPos
}

// reset begins a new batch. If buffer is not nil, the batch is built in it.
func (o *batchBuilder) reset(buffer []byte) {
	if buffer != nil || cap(o.buf) > batchBufferBytesMax {
		o.buf = buffer
	}
	o.buf, o.itemCount = beginBatch(o.buf[:0]), 0
	o.compactions, o.movedBlocks, o.positions = o.compactions[:0], o.movedBlocks[:0], o.positions[:0]
	o.gaps = o.gaps[:0]
}

// addItem appends an item and returns the offset of its data in the batch.
func (o *batchBuilder) addItem(kind itemKind, group raft.GroupID, data []byte) (offset int) {
	at := len(o.buf)
	o.buf = append(appendItem(o.buf, kind, group), data...)
	o.finishItem(at)
	return at + itemHeaderSize
}

// addBlock is addItem for a block of an update. It leaves a gap for a large block.
func (o *batchBuilder) addBlock(group raft.GroupID, block []byte) (offset int) {
	if len(block) < gapPieceBytes {
		return o.addItem(itemBlock, group, block)
	}
	at := len(o.buf)
	offset = at + itemHeaderSize
	o.buf = slices.Grow(appendItem(o.buf, itemBlock, group), len(block))[:offset+len(block)]
	o.finishItem(at)
	o.gaps = append(o.gaps, gap{offset, block})
	return offset
}

// addUint64 appends an item whose data is one integer.
func (o *batchBuilder) addUint64(kind itemKind, group raft.GroupID, value uint64) {
	at := len(o.buf)
	o.buf = binary.BigEndian.AppendUint64(appendItem(o.buf, kind, group), value)
	o.finishItem(at)
}

func (o *batchBuilder) finishItem(at int) {
	o.buf = endItem(o.buf, at)
	o.itemCount++
}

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
	if err := l.validateUpdates(updates); err != nil {
		return err
	}
	if err := l.writeBatch(updates); err != nil {
		return err
	}
	l.saves.Add(1)
	return nil
}

func (l *Log) validateUpdates(updates []persistentlog.Update) error {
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
	return persistentlog.Validate(updates, l.metadataOf)
}

// writeBatch writes one batch that contains the pending compactions, any blocks that are being moved out of the oldest
// segment, and the updates. Once the batch is durable, writeBatch applies it to the in-memory state. The caller must hold
// writeMu and must have validated the updates.
func (l *Log) writeBatch(updates []persistentlog.Update) error {
	o := &l.batch
	o.reset(l.direct.batchBuffer())
	l.addCompactions()
	l.addMovedBlocks(updates)
	for i := range updates {
		o.addUpdate(&updates[i])
	}
	at, err := l.commitBatch()
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.applyBatch(updates, uint32(at))
	l.mu.Unlock()
	return l.recycleSegments()
}

// addUpdate appends the items of one update, in the order in which GroupMetadata.Apply applies them.
func (o *batchBuilder) addUpdate(u *persistentlog.Update) {
	at := len(o.buf)
	if u.Hard != nil {
		o.buf = wire.AppendHardState(appendItem(o.buf, itemHardState, u.Group), *u.Hard)
		o.finishItem(at)
	}
	if u.Birth != nil {
		o.addItem(itemBootstrap, u.Group, wire.AppendBootstrap(nil, *u.Birth))
	}
	if u.Snapshot != nil {
		kind := itemLocalSnapshot
		if u.Installed {
			kind = itemInstalledSnapshot
		}
		o.addItem(kind, u.Group, wire.AppendSnapshotMeta(nil, *u.Snapshot))
	}
	for i := range u.Blocks {
		b := &u.Blocks[i]
		offset := o.addBlock(u.Group, b.Bytes())
		o.positions = append(o.positions, blockPos{entryCount: uint32(b.Next() - b.First()), offset: uint32(offset), size: uint32(b.Size())})
	}
	if u.Commit != 0 {
		o.addUint64(itemCommit, u.Group, uint64(u.Commit))
	}
	if len(o.buf) == at {
		o.addItem(itemEmptyUpdate, u.Group, nil)
	}
}

// commitBatch writes the current batch to the newest segment, syncs it, and returns its offset. If commitBatch fails,
// the in-memory state is unchanged and the store accepts no more writes.
func (l *Log) commitBatch() (at int64, err error) {
	o := &l.batch
	o.buf = padBatch(o.buf, 0)
	size := int64(len(o.buf))
	head := l.newestSegment()
	if head.usedBytes+size > head.limit() && head.usedBytes > head.firstSaveOffset {
		if err := l.rotate(); err != nil {
			return 0, err
		}
		head = l.newestSegment()
	}
	number := l.lastSaveNumber.Load() + 1
	putBatchHeader(o.buf, head.salt, head.usedBytes, number, batchSave, o.itemCount)
	sum := putBatchChecksum(o.buf, o.gaps)
	clear(o.gaps) // An idle log must not keep the blocks in memory.
	var written bool
	err = l.fence.Do("write or sync", head.path, func() (err error) {
		written, err = l.appendDirect(head, o.buf)
		return err
	})
	if written {
		l.syncs.Add(1)
	} else if err == nil {
		err = l.appendAndSync(head, o.buf)
	}
	if err != nil {
		return 0, err
	}
	at = head.usedBytes
	head.usedBytes += size
	l.spares.recordWrite(size)
	if ready := l.options.prepareThreshold(head.capacity); at < ready && head.usedBytes >= ready {
		l.spares.requestSpare()
	}
	return at, l.markDurable(number, sum)
}

// appendAndSync writes b at the end of a segment, through the page cache, and syncs the file. It does not advance seg.usedBytes.
func (l *Log) appendAndSync(seg *segment, b []byte) error {
	if l.fence.Failed() {
		return l.fence.Check()
	}
	o := l.fence.Begin("write", seg.path)
	_, err := seg.file.WriteAt(b, seg.usedBytes)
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
func (l *Log) markDurable(number uint64, sum uint32) error {
	if err := l.fence.Do("record the save in", l.marker.Path(), func() error { return l.marker.Record(number, sum) }); err != nil {
		return err
	}
	l.lastSaveNumber.Store(number)
	return nil
}

// newestSegment returns the segment that receives new batches.
func (l *Log) newestSegment() *segment { return l.segments[len(l.segments)-1] }

// applyBatch applies a durable batch to the in-memory state. at is the batch's offset in the newest segment. The caller
// must hold mu.
func (l *Log) applyBatch(updates []persistentlog.Update, at uint32) {
	o, head := &l.batch, l.newestSegment()
	for _, c := range o.compactions {
		c.group.dropBlocksBefore(c.first)
	}
	for _, m := range o.movedBlocks {
		m.pos.offset += at
		m.group.index.moveBlock(head, m.first, m.pos)
		l.movedBytes.Add(uint64(m.pos.size))
	}
	places := o.positions
	for i := range updates {
		u := &updates[i]
		g := l.groups[u.Group]
		if g == nil {
			g = &groupState{meta: new(persistentlog.GroupMetadata)}
			l.groups[u.Group] = g
		}
		g.meta.Apply(*u)
		if u.Installed {
			g.index.removeAll()
		}
		for k := range u.Blocks {
			p := places[k]
			p.offset += at
			g.index.appendBlock(head, false, u.Blocks[k].First(), p)
			l.savedBytes.Add(uint64(p.size))
		}
		places = places[len(u.Blocks):]
	}
}

// dropBlocksBefore removes the blocks that precede index first from the group's block index.
func (g *groupState) dropBlocksBefore(first raft.Index) {
	if first == g.meta.Next() {
		g.index.removeAll()
		return
	}
	g.index.dropBefore(first)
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
	l.batch.reset(nil)
	l.batch.addItem(itemDestroy, id, nil)
	if _, err := l.commitBatch(); err != nil {
		return err
	}
	l.mu.Lock()
	if g := l.groups[id]; g != nil {
		g.index.removeAll()
		delete(l.groups, id)
	}
	l.mu.Unlock()
	return l.recycleSegments()
}
