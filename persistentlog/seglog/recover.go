package seglog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// skippedSaveNumbers is how many save numbers Open skips. A crash may have torn one save and the two batches that start
// a new segment, and their numbers must never be reused.
const skippedSaveNumbers = 3

// recovery holds the state that Open needs while it reads the segments.
type recovery struct {
	log           *Log
	headers       map[*segment]segmentHeader
	seals         map[*segment][]byte // the encoded closing record (seal) of every segment except the newest
	obsoletePaths []string            // the paths of files that are not part of the log

	lastBatch       []byte // the encoded bytes of the newest batch
	lastBatchOffset int64
	lastSaveNumber  uint64
}

// recoverLog rebuilds the in-memory state from the segments and makes the end of the log durable. The caller must hold
// writeMu.
func (l *Log) recoverLog() error {
	r := &recovery{log: l, headers: make(map[*segment]segmentHeader), seals: make(map[*segment][]byte)}
	numbers, spare, err := l.listFiles()
	if err != nil {
		return err
	}
	if err := r.findSegments(numbers); err != nil {
		for seg := range r.headers {
			err = errors.Join(err, seg.close())
		}
		return err
	}
	l.mu.Lock()
	err = r.readLog()
	if err == nil {
		err = r.checkGroups()
	}
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := r.makeTailDurable(); err != nil {
		return err
	}
	for _, path := range r.obsoletePaths {
		l.removeObsolete(path)
	}
	if err := l.startSparePool(spare); err != nil {
		return err
	}
	return l.recycleSegments()
}

// listFiles returns the segment numbers in ascending order, and the names of the spare files.
func (l *Log) listFiles() (numbers []uint64, spare []string, err error) {
	names, err := l.fs.List(l.segmentDir)
	if isNotExist(err) {
		return nil, nil, l.damagedError("%w", err)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("seglog: %s: %w", l.segmentDir, err)
	}
	for _, name := range names {
		if number, ok := parseSegmentName(name); ok {
			numbers = append(numbers, number)
		} else if strings.HasSuffix(name, spareSuffix) || strings.HasSuffix(name, spareSuffix+tempSuffix) {
			spare = append(spare, name)
		}
	}
	slices.Sort(numbers)
	return numbers, spare, nil
}

// findSegments sets Log.segments to the newest segment and its unbroken chain of predecessors. Each predecessor ends with
// a seal, a record that identifies the next segment. If no seal identifies the newest file, a crash interrupted its
// creation, and the file is ignored.
func (r *recovery) findSegments(numbers []uint64) error {
	l := r.log
	n := len(numbers)
	if n == 0 {
		return l.damagedError("no segment files found")
	}
	before := func() bool { return n > 1 && numbers[n-2] == numbers[n-1]-1 }
	top, err := r.openSegment(numbers[n-1])
	switch {
	case errors.Is(err, errNoHeader) && before():
		if err := r.markObsolete(top); err != nil {
			return err
		}
		n--
		top, err = r.openSegment(numbers[n-1])
	case err == nil && before():
		below, belowErr := r.openSegment(numbers[n-2])
		if belowErr != nil {
			top, err = below, belowErr
			break
		}
		if sealErr := r.readSeal(below, top); sealErr != nil {
			if !errors.Is(sealErr, persistentlog.ErrDamaged) {
				return sealErr
			}
			if err := r.checkUnsealedPredecessor(top, sealErr); err != nil {
				return err
			}
			n--
			top = below
		}
	}
	if err != nil {
		return r.headerError(top, err)
	}
	l.segments = []*segment{top}
	for ; before(); n-- {
		above := l.segments[0]
		below, err := r.openSegment(numbers[n-2])
		if err != nil {
			return r.headerError(below, err)
		}
		if err := r.readSeal(below, above); err != nil {
			return err
		}
		l.segments = slices.Insert(l.segments, 0, below)
	}
	for _, number := range numbers[:n-1] {
		r.obsoletePaths = append(r.obsoletePaths, l.fs.PathJoin(l.segmentDir, segmentName(number)))
	}
	return nil
}

// openSegment opens a segment and reads its header. The error matches errNoHeader if the header is invalid.
func (r *recovery) openSegment(number uint64) (*segment, error) {
	l := r.log
	seg := &segment{number: number, path: l.fs.PathJoin(l.segmentDir, segmentName(number))}
	for known := range r.headers {
		if known.number == number {
			return known, nil
		}
	}
	h, err := l.readHeader(seg)
	if err != nil {
		return seg, errors.Join(err, seg.close())
	}
	r.headers[seg] = h
	return seg, nil
}

func (r *recovery) headerError(seg *segment, err error) error {
	if errors.Is(err, errNoHeader) {
		return storedir.Damaged(seg.path, 0, 0, "offset 0: %w", err)
	}
	return err
}

// markObsolete closes a file that is not part of the log and schedules it for removal.
func (r *recovery) markObsolete(seg *segment) error {
	r.obsoletePaths = append(r.obsoletePaths, seg.path)
	delete(r.headers, seg)
	return seg.close()
}

// checkUnsealedPredecessor decides what to do with the newest file when the segment before it has no readable closing
// record (seal). If the file contains saves, the seal must once have been durable, so the function returns sealErr.
// Otherwise the creation of the file was interrupted, and the file is marked as obsolete.
func (r *recovery) checkUnsealedPredecessor(top *segment, sealErr error) error {
	file, err := top.openForRead(r.log.fs)
	if err != nil {
		return err
	}
	s, err := newBatchScanner(file, top.salt, headerSize)
	if err != nil {
		return err
	}
	_, _, err = s.nextBatch()
	if err == nil {
		if _, found, err := s.findLaterBatch(); err != nil {
			return fmt.Errorf("seglog: %s: %w", top.path, err)
		} else if found {
			return sealErr
		}
		if _, _, err = s.nextBatch(); err == nil {
			return sealErr
		}
	}
	if !errors.Is(err, errNoBatch) && !errors.Is(err, errBadBatch) {
		return fmt.Errorf("seglog: %s: %w", top.path, err)
	}
	return r.markObsolete(top)
}

// readSeal reads and verifies the closing record (seal) of seg. The header of the next segment records the seal's position.
func (r *recovery) readSeal(seg, next *segment) error {
	l, h := r.log, r.headers[next]
	wrong := func(err error) error {
		return storedir.Damaged(seg.path, 0, 0, "offset %d: invalid seal (end-of-segment record): %w", h.sealOffset, err)
	}
	if h.prevNumber != seg.number || h.sealSize > batchBytesMax || h.sealOffset > 1<<40 {
		return wrong(fmt.Errorf("the next segment's header does not match this segment (it names segment %d as its predecessor)", h.prevNumber))
	}
	raw := make([]byte, h.sealSize)
	if err := l.readAt(seg, raw, int64(h.sealOffset)); isTooShort(err) {
		return wrong(err)
	} else if err != nil {
		// This I/O error may be temporary, so it is not reported as damage.
		return fmt.Errorf("seglog: %s: %w", seg.path, err)
	}
	b, err := parseBatch(raw, seg.salt, int64(h.sealOffset))
	if err != nil {
		return wrong(err)
	}
	it, _, err := splitItem(b.items)
	if err != nil || b.kind != batchSeal || it.kind != itemNextSegment {
		return wrong(errors.Join(err, errBadBatch))
	}
	if named, err := it.decodeUint64s(2); err != nil || named[0] != next.number || named[1] != next.salt {
		return wrong(errors.Join(err, errors.New("the seal refers to a different next segment")))
	}
	r.seals[seg] = raw
	seg.usedBytes = int64(h.sealOffset) + int64(h.sealSize)
	return nil
}

// readLog reads the closing records (seals) of the older segments, and then every batch of the newest segment. The caller
// must hold mu.
func (r *recovery) readLog() error {
	l := r.log
	for _, seg := range l.segments[:len(l.segments)-1] {
		if err := r.indexSealedBlocks(seg); err != nil {
			return err
		}
	}
	head := l.newestSegment()
	file, err := head.openForRead(l.fs)
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	s, err := newBatchScanner(file, head.salt, headerSize)
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	for {
		begin := s.offset
		b, raw, err := s.nextBatch()
		if errors.Is(err, errNoBatch) && begin > headerSize {
			return r.checkEndOfLog(s)
		}
		if err == nil && b.kind == batchSeal && begin > headerSize {
			return r.missingSuccessorError(b)
		}
		if err == nil {
			err = r.replayBatch(b, begin, raw)
		}
		if errors.Is(err, errBadBatch) || errors.Is(err, errNoBatch) {
			return storedir.Damaged(head.path, 0, 0, "offset %d: %w", begin, err)
		}
		if err != nil {
			return fmt.Errorf("seglog: %s: offset %d: %w", head.path, begin, err)
		}
	}
}

// indexSealedBlocks adds the blocks listed in a segment's closing record (seal) to the block indexes of their groups.
func (r *recovery) indexSealedBlocks(seg *segment) error {
	raw := r.seals[seg]
	b, err := parseBatch(raw, seg.salt, seg.usedBytes-int64(len(raw)))
	if err == nil {
		err = b.forEachItem(func(it batchItem, _ int) error {
			switch it.kind {
			case itemNextSegment:
				return nil
			case itemPositions, itemMovedPositions:
				return r.log.getOrCreateGroup(it.group).index.addSealedRun(seg, it)
			}
			return fmt.Errorf("%w: unexpected item of kind %d in a seal", errBadBatch, it.kind)
		})
	}
	if err != nil {
		return storedir.Damaged(seg.path, 0, 0, "invalid seal (end-of-segment record): %w", err)
	}
	return nil
}

// getOrCreateGroup returns the state of a group. A newly created state has no metadata yet.
func (l *Log) getOrCreateGroup(id raft.GroupID) *groupState {
	g := l.groups[id]
	if g == nil {
		g = new(groupState)
		l.groups[id] = g
	}
	return g
}

// replayBatch checks one batch of the newest segment against the sync marker and applies it to the in-memory state.
func (r *recovery) replayBatch(b parsedBatch, begin int64, raw []byte) error {
	l, head := r.log, r.log.newestSegment()
	switch {
	case (b.kind == batchCheckpoint) != (begin == headerSize):
		return fmt.Errorf("%w: unexpected batch of kind %d", errBadBatch, b.kind)
	case b.saveNumber <= r.lastSaveNumber:
		return fmt.Errorf("%w: save %d is out of order after save %d", errBadBatch, b.saveNumber, r.lastSaveNumber)
	}
	seen, sum := l.marker.Newest()
	if seen > r.lastSaveNumber && r.lastSaveNumber > 0 && seen < b.saveNumber && !l.marker.HasLost() {
		return l.marker.LossError(head.path, "save %d, between saves %d and %d, is missing", seen, r.lastSaveNumber, b.saveNumber)
	} else if seen == b.saveNumber && sum != b.checksum {
		return l.marker.LossError(head.path, "save %d is not the one that was acknowledged", seen)
	}
	var err error
	if b.kind == batchCheckpoint {
		err = l.loadCheckpoint(b)
		head.firstSaveOffset = begin + int64(b.size)
	} else {
		err = b.forEachItem(func(it batchItem, offset int) error { return l.replayItem(head, it, uint32(begin)+uint32(offset)) })
	}
	r.lastSaveNumber, r.lastBatchOffset, r.lastBatch = b.saveNumber, begin, append(r.lastBatch[:0], raw...)
	head.usedBytes = begin + int64(b.size)
	return err
}

// checkEndOfLog is called at the first offset without a valid batch. It distinguishes the true end of the log from a
// damaged batch in the middle.
func (r *recovery) checkEndOfLog(s *batchScanner) error {
	head := r.log.newestSegment()
	at, found, err := s.findLaterBatch()
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	if found {
		return storedir.Damaged(head.path, 0, 0, "offset %d: the data is damaged: a batch that was saved later "+
			"begins at %d, so this is not an interrupted write", s.offset, at)
	}
	return r.checkSyncMarker()
}

// checkGroups verifies that the blocks of each group cover its range of indexes. The caller must hold mu.
func (r *recovery) checkGroups() error {
	l := r.log
	for id, g := range l.groups {
		if g.meta == nil {
			g.index.removeAll() // An older segment lists blocks of this group, which was destroyed later.
			delete(l.groups, id)
			continue
		}
		first, next := g.meta.First(), g.meta.Next()
		metadata, err := persistentlog.NewGroupMetadata(g.meta.State(raft.Block{}))
		if err != nil {
			return storedir.Damaged(l.segmentDir, id, 0, "%w", err)
		}
		g.meta = metadata
		g.index.restrictTo(first, next)
		if at, err := g.index.findGap(first, next); err != nil {
			return storedir.Damaged(r.missingPredecessorPath(), id, at, "%w", err)
		}
	}
	return nil
}

// makeTailDurable rewrites the newest batch and then appends an empty batch, and syncs after each.
//
// If the previous process was killed or its sync failed, the newest batch may exist only in the page cache; all earlier
// batches were synced. The batch must be durable before a vote or an acknowledgement depends on it. It must also be
// durable before another batch follows it, or recovery after a power failure would mistake a torn write for damage. A
// sync alone is not enough, because the kernel may consider the pages clean. These writes also reveal a read-only store
// at startup.
func (r *recovery) makeTailDurable() error {
	l, head := r.log, r.log.newestSegment()
	l.lastSaveNumber.Store(r.lastSaveNumber + skippedSaveNumbers)
	if n := len(l.segments); n > 1 && head.usedBytes == head.firstSaveOffset {
		// The newest segment contains only its checkpoint. The last write was then the previous segment's seal, so the
		// seal must be rewritten too.
		seg := l.segments[n-2]
		raw := r.seals[seg]
		if err := seg.openForWrite(l.fs); err != nil {
			return fmt.Errorf("seglog: %s: %w", seg.path, err)
		}
		seg.usedBytes -= int64(len(raw))
		if err := l.appendAndSync(seg, raw); err != nil {
			return err
		}
		seg.usedBytes += int64(len(raw))
	}
	if err := head.openForWrite(l.fs); err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	head.usedBytes = r.lastBatchOffset
	if err := l.appendAndSync(head, r.lastBatch); err != nil {
		return err
	}
	head.usedBytes += int64(len(r.lastBatch))
	b := beginBatch(nil)
	number := l.lastSaveNumber.Load() + 1
	sum := finishBatch(b, head.salt, head.usedBytes, number, batchSave, 0)
	if err := l.appendAndSync(head, b); err != nil {
		return err
	}
	head.usedBytes += int64(len(b))
	return l.markDurable(number, sum)
}

// checkSyncMarker compares the last save in the log with the sync marker. If acknowledged saves are missing, the store
// still opens, and Load reports the loss to every group.
func (r *recovery) checkSyncMarker() error {
	l := r.log
	lost, err := l.marker.CheckAndRecordLoss(l.newestSegment().path, r.lastSaveNumber)
	if err != nil {
		l.fence.Fail("write", l.marker.Path(), err)
		return err
	}
	if lost != nil {
		l.tailLost = true
		l.options.Logger.Error("acknowledged saves are missing at the end of the log", "error", lost)
		seen, _ := l.marker.Newest()
		r.lastSaveNumber = max(r.lastSaveNumber, seen)
	}
	return nil
}

// missingSuccessorError returns the error for a newest segment that ends with a closing record (seal). The segment named
// in the seal must be missing or have an unreadable header.
func (r *recovery) missingSuccessorError(seal parsedBatch) error {
	head := r.log.newestSegment()
	number := head.number + 1
	if it, _, err := splitItem(seal.items); err == nil && it.kind == itemNextSegment {
		if named, err := it.decodeUint64s(2); err == nil {
			number = named[0]
		}
	}
	return storedir.Damaged(r.log.fs.PathJoin(r.log.segmentDir, segmentName(number)), 0, 0,
		"the file is missing or damaged, although %s lists it as the next segment", head.path)
}

// missingPredecessorPath returns the path to report when blocks are missing: the segment before the oldest existing
// one, or the directory if there never was such a segment.
func (r *recovery) missingPredecessorPath() string {
	l := r.log
	if before := r.headers[l.segments[0]].prevNumber; before != 0 {
		return l.fs.PathJoin(l.segmentDir, segmentName(before))
	}
	return l.segmentDir
}
