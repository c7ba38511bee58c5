package apply

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Any number of commands may be refused, so the feed keeps those marks without a limit, in about a byte each
// (design/server.md#refused-commands).

// Refuser is a layer whose results show the feed which commands were refused. A durable machine's method is ignored.
type Refuser interface {
	// MarksRefusals reports whether each result is a MessagePack array of a refusal's text, which is empty after a
	// success, and a value. It also reports whether a refused command is undone under the active rules.
	MarksRefusals() (marks, undone bool)
}

func beginsWithReason(result []byte) bool {
	const arrayOfTwo, emptyText = 0x92, 0xa0
	return len(result) >= 2 && result[0] == arrayOfTwo && result[1] != emptyText
}

// isRefusal reports whether a layer's result is a refusal, and whether that command was undone.
func (a *Applier) isRefusal(result []byte) (isRefusal, undone bool) {
	if !beginsWithReason(result) || a.feed.refuser == nil {
		return false, false
	}
	return a.feed.refuser.MarksRefusals()
}

// markIfRefused records an executed command for the feed, if its result is a refusal.
func (a *Applier) markIfRefused(i raft.Index, result []byte) {
	isRefusal, undone := a.isRefusal(result)
	// Stored records have no marks for entries of lower levels, and a feed must be the same on every server.
	if isRefusal && a.feed.marking && a.rules.Load().Level >= wire.LevelReload {
		a.feed.mu.Lock()
		defer a.feed.mu.Unlock()
		a.feed.coverage.refusals.add(refusal{i, undone})
	}
}

// A refusal is the mark of a refused command.
type refusal struct {
	index  raft.Index
	undone bool
}

// refusalRun holds consecutive refusals. Each is a varint: twice the distance from the previous one, plus 1 if it was
// undone. A run is read from its end, where most readers of a feed are.
type refusalRun struct {
	last raft.Index
	data []byte
	sum  uint32 // the checksum of data, once the run is full
}

// refusalRunBytes is the size at which a run is full.
const refusalRunBytes = 64 << 10

// pop removes the last refusal from a run that has one.
func (r *refusalRun) pop() refusal {
	const continues = 0x80
	start := len(r.data) - 1
	for start > 0 && r.data[start-1]&continues != 0 {
		start--
	}
	value, _ := binary.Uvarint(r.data[start:])
	popped := refusal{r.last, value&1 != 0}
	r.last, r.data = r.last-raft.Index(value>>1), r.data[:start:start]
	return popped
}

// refusalList holds refusals in the order of the log. Its slices are never modified in place, so readers can share them.
type refusalList struct {
	full []refusalRun
	open refusalRun
}

func (l *refusalList) isEmpty() bool { return len(l.full) == 0 && len(l.open.data) == 0 }

func (l *refusalList) add(r refusal) {
	value := uint64(r.index-l.open.last) << 1
	if r.undone {
		value++
	}
	l.open.last, l.open.data = r.index, binary.AppendUvarint(l.open.data, value)
	if len(l.open.data) >= refusalRunBytes {
		l.open.sum = crc32.Checksum(l.open.data, castagnoli)
		l.full, l.open = append(l.full, l.open), refusalRun{}
	}
}

// firstRunFrom returns the position of the first full run that ends at or after an index.
func (l *refusalList) firstRunFrom(i raft.Index) int {
	k, _ := slices.BinarySearchFunc(l.full, i, func(r refusalRun, i raft.Index) int { return cmp.Compare(r.last, i) })
	return k
}

// trim forgets the runs that end before first.
func (l *refusalList) trim(first raft.Index) {
	if k := l.firstRunFrom(first); k > 0 {
		l.full = slices.Clone(l.full[k:]) // Without the copy, the dropped runs would stay in memory.
	}
	if l.open.last < first {
		l.open = refusalRun{}
	}
}

// truncate removes the refusals after an index.
func (l *refusalList) truncate(index raft.Index) {
	if k := l.firstRunFrom(index + 1); k < len(l.full) {
		l.full, l.open = l.full[:k:k], l.full[k]
	}
	for len(l.open.data) > 0 && l.open.last > index {
		l.open.pop()
	}
}

// between returns the refusals in the range [from, to).
func (l *refusalList) between(from, to raft.Index) (found []refusal) {
	for k := l.firstRunFrom(from); k <= len(l.full); k++ {
		run, before := l.open, len(found)
		if k < len(l.full) {
			run = l.full[k]
		}
		reachesEnd := run.last >= to
		for len(run.data) > 0 && run.last >= from {
			if r := run.pop(); r.index < to {
				found = append(found, r)
			}
		}
		slices.Reverse(found[before:])
		if reachesEnd {
			break
		}
	}
	return found
}

// storedRun names the record that holds a full run. That record is written once, and the feed's record lists it. A new
// run takes the lowest slot that is not listed, so a crash leaves no record that is never used again.
type storedRun struct {
	slot uint64
	last raft.Index
	sum  uint32
}

func runRecordName(slot uint64) string { return fmt.Sprintf("feed_refusals_%d", slot) }

// appendRefusals appends the refusals' part of the feed's record.
func appendRefusals(b []byte, stored []storedRun, open refusalRun) []byte {
	b = binary.AppendUvarint(b, uint64(len(stored)))
	for _, run := range stored {
		b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, run.slot), uint64(run.last)), uint64(run.sum))
	}
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(open.last)), uint64(len(open.data)))
	return append(b, open.data...)
}

// cutRefusals is the inverse of appendRefusals. ok is false if b is too short.
func cutRefusals(b []byte) (stored []storedRun, open refusalRun, rest []byte, ok bool) {
	ok = true
	next := func() uint64 {
		value, n := binary.Uvarint(b)
		ok, b = ok && n > 0, b[max(n, 0):]
		return value
	}
	for count := next(); count > 0 && ok; count-- {
		stored = append(stored, storedRun{next(), raft.Index(next()), uint32(next())})
	}
	open.last = raft.Index(next())
	size := next()
	if !ok || size > uint64(len(b)) {
		return nil, open, nil, false
	}
	open.data = b[:size:size]
	return stored, open, b[size:], true
}

// storeRuns writes those of the full runs that have no record yet, and lists them all. The caller holds saveMu.
func (a *Applier) storeRuns(full []refusalRun) (stored []storedRun, err error) {
	taken, byLast := make(map[uint64]bool), make(map[raft.Index]storedRun)
	for _, run := range a.feed.listed {
		taken[run.slot], byLast[run.last] = true, run
	}
	var free uint64
	for _, run := range full {
		at, exists := byLast[run.last]
		if !exists || at.sum != run.sum {
			for taken[free] {
				free++
			}
			at, taken[free] = storedRun{free, run.last, run.sum}, true
			if err := a.feed.records.WriteRecord(a.group, runRecordName(at.slot), run.data); err != nil {
				return nil, err
			}
		}
		stored = append(stored, at)
	}
	return stored, nil
}

// loadRuns reads the full runs that the feed's record lists. If one is lost, the coverage begins after it.
func (a *Applier) loadRuns(c *feedCoverage, stored []storedRun) {
	for _, run := range stored {
		data, err := a.feed.records.ReadRecord(a.group, runRecordName(run.slot))
		if err == nil && crc32.Checksum(data, castagnoli) != run.sum {
			err = fmt.Errorf("the record %s has other contents", runRecordName(run.slot))
		}
		if err != nil {
			a.feed.setProblem(fmt.Errorf("this server's feed begins after entry %d, because its marks of refused commands cannot be read: %w", run.last, err))
			c.trim(run.last + 1)
			continue
		}
		c.refusals.full = append(c.refusals.full, refusalRun{run.last, data, run.sum})
		a.feed.listed = append(a.feed.listed, run)
	}
}

// DeleteRefusalRecords deletes the records that hold a group's marks of refused commands.
func DeleteRefusalRecords(records persistentlog.Records, group raft.GroupID) error {
	var count uint64
	for ; ; count++ {
		_, err := records.ReadRecord(group, runRecordName(count))
		if errors.Is(err, persistentlog.ErrNoRecord) {
			break
		}
		if err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
			return err
		}
	}
	for ; count > 0; count-- { // The last comes first, so that a crash leaves no gap.
		if err := records.DeleteRecord(group, runRecordName(count-1)); err != nil {
			return err
		}
	}
	return nil
}
