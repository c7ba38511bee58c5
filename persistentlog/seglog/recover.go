package seglog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
	"github.com/oarlock/oarlock/raft"
)

// skippedSaveNumbers is how many save numbers Open skips. A crash may have torn one save and the two batches that start
// a new segment, and their numbers must never be reused.
const numbersLeftOut = 3

// recovery holds the state that Open needs while it reads the segments.
type recovery struct {
	log     *Log
	headers map[*segment]header
	seals   map[*segment][]byte // the encoded seal of every segment except the newest
	useless []string            // the paths of files that are not part of the log

	last      []byte // the encoded bytes of the newest batch
	lastBegin int64
	number    uint64
}

// recoverLog rebuilds the in-memory state from the segments and makes the end of the log durable. The caller must hold
// writeMu.
func (l *Log) recover() error {
	r := &recovery{log: l, headers: make(map[*segment]header), seals: make(map[*segment][]byte)}
	numbers, spare, err := l.list()
	if err != nil {
		return err
	}
	if err := r.chain(numbers); err != nil {
		for seg := range r.headers {
			err = errors.Join(err, seg.close())
		}
		return err
	}
	l.mu.Lock()
	err = r.read()
	if err == nil {
		err = r.check()
	}
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := r.finish(); err != nil {
		return err
	}
	for _, path := range r.useless {
		l.remove(path)
	}
	if err := l.startSpares(spare); err != nil {
		return err
	}
	return l.retire()
}

// listFiles returns the segment numbers in ascending order, and the names of the spare files.
func (l *Log) list() (numbers []uint64, spare []string, err error) {
	names, err := l.fs.List(l.segments)
	if isNotExist(err) {
		return nil, nil, l.damaged("%w", err)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("seglog: %s: %w", l.segments, err)
	}
	for _, name := range names {
		if number, ok := parseSegmentName(name); ok {
			numbers = append(numbers, number)
		} else if strings.HasSuffix(name, spareSuffix) || strings.HasSuffix(name, spareSuffix+unfinishedSuffix) {
			spare = append(spare, name)
		}
	}
	slices.Sort(numbers)
	return numbers, spare, nil
}

// findSegments sets Log.segments to the newest segment and its unbroken chain of predecessors, in which each seal names
// the next segment. If no seal names the newest file, a crash interrupted its creation and the file is ignored.
func (r *recovery) chain(numbers []uint64) error {
	l := r.log
	n := len(numbers)
	if n == 0 {
		return l.damaged("no segment files found")
	}
	before := func() bool { return n > 1 && numbers[n-2] == numbers[n-1]-1 }
	top, err := r.open(numbers[n-1])
	switch {
	case errors.Is(err, errNoHeader) && before():
		if err := r.setAside(top); err != nil {
			return err
		}
		n--
		top, err = r.open(numbers[n-1])
	case err == nil && before():
		below, belowErr := r.open(numbers[n-2])
		if belowErr != nil {
			top, err = below, belowErr
			break
		}
		if sealErr := r.readSeal(below, top); sealErr != nil {
			if !errors.Is(sealErr, persistentlog.ErrDamaged) {
				return sealErr
			}
			if err := r.unsealed(top, sealErr); err != nil {
				return err
			}
			n--
			top = below
		}
	}
	if err != nil {
		return r.headerError(top, err)
	}
	l.files = []*segment{top}
	for ; before(); n-- {
		above := l.files[0]
		below, err := r.open(numbers[n-2])
		if err != nil {
			return r.headerError(below, err)
		}
		if err := r.readSeal(below, above); err != nil {
			return err
		}
		l.files = slices.Insert(l.files, 0, below)
	}
	for _, number := range numbers[:n-1] {
		r.useless = append(r.useless, l.fs.PathJoin(l.segments, segmentName(number)))
	}
	return nil
}

// openSegment opens a segment and reads its header. The error matches errNoHeader if the header is invalid.
func (r *recovery) open(number uint64) (*segment, error) {
	l := r.log
	seg := &segment{number: number, path: l.fs.PathJoin(l.segments, segmentName(number))}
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
func (r *recovery) setAside(seg *segment) error {
	r.useless = append(r.useless, seg.path)
	delete(r.headers, seg)
	return seg.close()
}

// checkUnsealedPredecessor decides what to do with the newest file when the segment before it has no readable seal. If
// the file contains saves, the seal must once have been durable, so the function returns sealErr. Otherwise the
// creation of the file was interrupted, and the file is marked as obsolete.
func (r *recovery) unsealed(top *segment, sealErr error) error {
	file, err := top.reader(r.log.fs)
	if err != nil {
		return err
	}
	s, err := newScan(file, top.salt, headerSize)
	if err != nil {
		return err
	}
	_, _, err = s.next()
	if err == nil {
		if _, found, err := s.follower(); err != nil {
			return fmt.Errorf("seglog: %s: %w", top.path, err)
		} else if found {
			return sealErr
		}
		if _, _, err = s.next(); err == nil {
			return sealErr
		}
	}
	if !errors.Is(err, errNoBatch) && !errors.Is(err, errBadBatch) {
		return fmt.Errorf("seglog: %s: %w", top.path, err)
	}
	return r.setAside(top)
}

// readSeal reads and verifies the seal of seg. The header of the next segment records the seal's position.
func (r *recovery) readSeal(seg, next *segment) error {
	l, h := r.log, r.headers[next]
	wrong := func(err error) error {
		return storedir.Damaged(seg.path, 0, 0, "offset %d: invalid seal (end-of-segment record): %w", h.sealOffset, err)
	}
	if h.before != seg.number || h.sealSize > batchBytesMax || h.sealOffset > 1<<40 {
		return wrong(fmt.Errorf("the next segment's header does not match this segment (it names segment %d as its predecessor)", h.before))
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
	if err != nil || b.kind != batchSeal || it.kind != itemNext {
		return wrong(errors.Join(err, errBadBatch))
	}
	if named, err := it.numbers(2); err != nil || named[0] != next.number || named[1] != next.salt {
		return wrong(errors.Join(err, errors.New("the seal refers to a different next segment")))
	}
	r.seals[seg] = raw
	seg.used = int64(h.sealOffset) + int64(h.sealSize)
	return nil
}

// readLog reads the seals of the older segments, and then every batch of the newest segment. The caller must hold mu.
func (r *recovery) read() error {
	l := r.log
	for _, seg := range l.files[:len(l.files)-1] {
		if err := r.places(seg); err != nil {
			return err
		}
	}
	head := l.head()
	file, err := head.reader(l.fs)
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	s, err := newScan(file, head.salt, headerSize)
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	for {
		begin := s.at
		b, raw, err := s.next()
		if errors.Is(err, errNoBatch) && begin > headerSize {
			return r.end(s)
		}
		if err == nil && b.kind == batchSeal && begin > headerSize {
			return r.nextMissing(b)
		}
		if err == nil {
			err = r.apply(b, begin, raw)
		}
		if errors.Is(err, errBadBatch) || errors.Is(err, errNoBatch) {
			return storedir.Damaged(head.path, 0, 0, "offset %d: %w", begin, err)
		}
		if err != nil {
			return fmt.Errorf("seglog: %s: offset %d: %w", head.path, begin, err)
		}
	}
}

// indexSealedBlocks adds the blocks listed in a segment's seal to the block indexes of their groups.
func (r *recovery) places(seg *segment) error {
	raw := r.seals[seg]
	b, err := parseBatch(raw, seg.salt, seg.used-int64(len(raw)))
	if err == nil {
		err = b.each(func(it item, _ int) error {
			switch it.kind {
			case itemNext:
				return nil
			case itemPlaces, itemMovedPlace:
				return r.log.group(it.group).index.addPart(seg, it)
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
func (l *Log) group(id raft.GroupID) *group {
	g := l.groups[id]
	if g == nil {
		g = new(group)
		l.groups[id] = g
	}
	return g
}

// replayBatch checks one batch of the newest segment against the sync marker and applies it to the in-memory state.
func (r *recovery) apply(b batch, begin int64, raw []byte) error {
	l, head := r.log, r.log.head()
	switch {
	case (b.kind == batchCheckpoint) != (begin == headerSize):
		return fmt.Errorf("%w: unexpected batch of kind %d", errBadBatch, b.kind)
	case b.number <= r.number:
		return fmt.Errorf("%w: save %d is out of order after save %d", errBadBatch, b.number, r.number)
	}
	seen, sum := l.witness.Newest()
	if seen > r.number && r.number > 0 && seen < b.number && !l.witness.HasLost() {
		return l.witness.Lost(head.path, "save %d, between saves %d and %d, is missing", seen, r.number, b.number)
	} else if seen == b.number && sum != b.sum {
		return l.witness.Lost(head.path, "save %d is not the one that was acknowledged", seen)
	}
	var err error
	if b.kind == batchCheckpoint {
		err = l.restore(b)
		head.begin = begin + int64(b.size)
	} else {
		err = b.each(func(it item, offset int) error { return l.replay(head, it, uint32(begin)+uint32(offset)) })
	}
	r.number, r.lastBegin, r.last = b.number, begin, append(r.last[:0], raw...)
	head.used = begin + int64(b.size)
	return err
}

// checkEndOfLog is called at the first offset without a valid batch. It distinguishes the true end of the log from a
// damaged batch in the middle.
func (r *recovery) end(s *scan) error {
	head := r.log.head()
	at, found, err := s.follower()
	if err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	if found {
		return storedir.Damaged(head.path, 0, 0, "offset %d: the data is damaged: a batch that was saved later "+
			"begins at %d, so this is not an interrupted write", s.at, at)
	}
	return r.judge()
}

// checkGroups verifies that the blocks of each group cover its range of indexes. The caller must hold mu.
func (r *recovery) check() error {
	l := r.log
	for id, g := range l.groups {
		if g.spine == nil {
			g.index.clear() // A seal lists blocks of this group, but the group was destroyed later.
			delete(l.groups, id)
			continue
		}
		first, next := g.spine.First(), g.spine.Next()
		spine, err := persistentlog.NewSpine(g.spine.State(raft.Block{}))
		if err != nil {
			return storedir.Damaged(l.segments, id, 0, "%w", err)
		}
		g.spine = spine
		g.index.clip(first, next)
		if at, err := g.index.check(first, next); err != nil {
			return storedir.Damaged(r.firstMissing(), id, at, "%w", err)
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
func (r *recovery) finish() error {
	l, head := r.log, r.log.head()
	l.number.Store(r.number + numbersLeftOut)
	if n := len(l.files); n > 1 && head.used == head.begin {
		// The newest segment contains only its checkpoint. The last write was then the previous segment's seal, so the
		// seal must be rewritten too.
		seg := l.files[n-2]
		raw := r.seals[seg]
		if err := seg.openWrite(l.fs); err != nil {
			return fmt.Errorf("seglog: %s: %w", seg.path, err)
		}
		seg.used -= int64(len(raw))
		if err := l.append(seg, raw); err != nil {
			return err
		}
		seg.used += int64(len(raw))
	}
	if err := head.openWrite(l.fs); err != nil {
		return fmt.Errorf("seglog: %s: %w", head.path, err)
	}
	head.used = r.lastBegin
	if err := l.append(head, r.last); err != nil {
		return err
	}
	head.used += int64(len(r.last))
	b := beginBatch(nil)
	number := l.number.Load() + 1
	sum := sealBatch(b, head.salt, head.used, number, batchSave, 0)
	if err := l.append(head, b); err != nil {
		return err
	}
	head.used += int64(len(b))
	return l.acknowledge(number, sum)
}
