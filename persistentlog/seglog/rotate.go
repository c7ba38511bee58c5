package seglog

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// rotate seals the newest segment and starts a new one. It first creates the new file, then writes its header and
// checkpoint, and seals the old segment last. After a crash between these steps, the old segment is therefore still the
// newest. The caller must hold writeMu, and the current batch must not have been applied yet.
func (l *Log) rotate() error {
	old := l.newestSegment()
	salt, err := newSalt(l.options.Random)
	if err != nil {
		l.fence.Fail("draw", l.segmentDir, err)
		return l.fence.Check()
	}
	seg := &segment{number: old.number + 1, salt: salt}
	seg.path = l.fs.PathJoin(l.segmentDir, segmentName(seg.number))
	number := l.lastSaveNumber.Load()
	l.mu.Lock()
	seal := l.buildSeal(old, seg, number+1)
	first := make([]byte, headerSize, 2*headerSize)
	segmentHeader{
		number: seg.number, salt: salt, store: l.identity.Store,
		prevNumber: old.number, sealOffset: uint64(old.usedBytes), sealSize: uint32(len(seal)),
	}.encode(first)
	first = l.buildCheckpoint(first, seg, number+2)
	l.mu.Unlock()

	if err := l.fence.Do("begin", seg.path, func() error { return l.spares.assignFile(seg) }); err != nil {
		return err
	}
	err = l.fence.Do("write", seg.path, func() error {
		if _, err := seg.file.WriteAt(first, 0); err != nil {
			return err
		}
		return seg.file.Sync()
	})
	if err == nil {
		err = l.appendAndSync(old, seal)
	}
	seg.firstSaveOffset, seg.usedBytes = int64(len(first)), int64(len(first))
	l.reserve.SetBackgroundBytes(backgroundBytes(seg.limit()))
	old.usedBytes += int64(len(seal))
	// Add the segment even after an error, so that Close closes its file.
	l.mu.Lock()
	l.segments = append(l.segments, seg)
	l.mu.Unlock()
	l.watchNewest(seg)
	l.lastSaveNumber.Store(number + 2)
	return err
}

// watchNewest makes the store count as deleted if seg is deleted while it is the newest segment.
func (l *Log) watchNewest(seg *segment) {
	l.reserve.WatchActive(seg.file, l.fs.PathJoin(segmentDirName, segmentName(seg.number)))
}

// buildSeal returns the closing record (seal) for the old segment. The seal identifies the next segment and lists the
// positions of the old segment's live blocks. The caller must hold mu.
func (l *Log) buildSeal(old, next *segment, number uint64) []byte {
	o := batchBuilder{buf: beginBatch(nil)}
	var data [16]byte
	binary.BigEndian.PutUint64(data[:], next.number)
	binary.BigEndian.PutUint64(data[8:], next.salt)
	o.addItem(itemNextSegment, 0, data[:])
	for _, id := range l.sortedGroupIDs() {
		parts := l.groups[id].index.runs
		for i := range parts {
			if parts[i].seg != old {
				continue
			}
			kind := itemPositions
			if parts[i].moved {
				kind = itemMovedPositions
			}
			at := len(o.buf)
			o.buf = parts[i].appendTo(appendItem(o.buf, kind, id))
			o.finishItem(at)
		}
	}
	o.buf = padBatch(o.buf, 0)
	finishBatch(o.buf, old.salt, old.usedBytes, number, batchSeal, o.itemCount)
	return o.buf
}

// buildCheckpoint appends a segment's first batch, which contains the metadata of every group. The caller must hold mu.
func (l *Log) buildCheckpoint(buf []byte, seg *segment, number uint64) []byte {
	begin := len(buf)
	o := batchBuilder{buf: beginBatch(buf)}
	for _, id := range l.sortedGroupIDs() {
		o.addGroupCheckpoint(id, l.groups[id])
	}
	o.buf = padBatch(o.buf, begin)
	finishBatch(o.buf[begin:], seg.salt, int64(begin), number, batchCheckpoint, o.itemCount)
	return o.buf
}

func (l *Log) sortedGroupIDs() []raft.GroupID { return slices.Sorted(maps.Keys(l.groups)) }

func (o *batchBuilder) addGroupCheckpoint(id raft.GroupID, g *groupState) {
	s := g.meta
	at := len(o.buf)
	o.buf = appendItem(o.buf, itemGroup, id)
	for _, v := range [...]raft.Index{s.First(), s.Next(), s.Commit()} {
		o.buf = binary.BigEndian.AppendUint64(o.buf, uint64(v))
	}
	o.finishItem(at)
	o.addItem(itemHardState, id, wire.AppendHardState(nil, s.Hard()))
	if bootstrap := s.Bootstrap(); len(bootstrap.Membership.Voters) > 0 {
		o.addItem(itemBootstrap, id, wire.AppendBootstrap(nil, bootstrap))
	}
	if snapshot := s.Snapshot(); snapshot.Index > 0 {
		o.addItem(itemLocalSnapshot, id, wire.AppendSnapshotMeta(nil, snapshot))
	}
	if termRuns := s.TermRuns(); len(termRuns) > 0 {
		at := len(o.buf)
		o.buf = appendItem(o.buf, itemTermRuns, id)
		for _, run := range termRuns {
			o.buf = binary.BigEndian.AppendUint64(o.buf, uint64(run.First))
			o.buf = binary.BigEndian.AppendUint64(o.buf, uint64(run.Term))
		}
		o.finishItem(at)
	}
	for _, b := range s.Memberships() {
		o.addItem(itemMembership, id, b.Bytes())
	}
}
