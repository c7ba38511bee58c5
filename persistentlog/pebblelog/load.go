package pebblelog

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Groups implements persistentlog.PersistentLog.
func (l *Log) Groups() (groups []raft.GroupID, err error) {
	l.writeMu.Lock() // Wait for a running write: Pebble shows a batch to readers before it is durable.
	defer l.writeMu.Unlock()
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	from := makeKey(1, 0, 0)
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: from[:]})
	if err != nil {
		return nil, l.readError(0, 0, err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for valid := it.First(); valid; {
		id, _, _, ok := parseKey(it.Key())
		if !ok || id == 0 {
			return nil, l.damagedError(0, 0, "key %x belongs to no group", it.Key())
		}
		groups = append(groups, id)
		end := groupEndKey(id)
		if end == nil {
			break
		}
		valid = it.SeekGE(end)
	}
	if err := it.Error(); err != nil {
		return nil, l.readError(0, 0, err)
	}
	return groups, nil
}

// Load implements persistentlog.PersistentLog.
func (l *Log) Load(id raft.GroupID) (persistentlog.State, error) {
	l.writeMu.Lock() // Wait for a running write: Pebble shows a batch to readers before it is durable.
	defer l.writeMu.Unlock()
	if err := l.checkUsable(); err != nil {
		return persistentlog.State{}, err
	}
	stored, err := l.readGroup(id)
	if err != nil {
		return persistentlog.State{}, err
	}
	if stored.meta == nil {
		return persistentlog.State{First: 1, Next: 1, Hard: raft.HardState{Lost: l.tailLost}}, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[id]
	if g == nil {
		g = &groupState{meta: stored.meta, presentRecords: stored.presentRecords}
		l.groups[id] = g
	}
	// Use the in-memory state, because it includes compactions that are not yet on disk.
	state := g.meta.State(stored.lastBlock)
	state.Hard.Lost = state.Hard.Lost || l.tailLost
	return state, nil
}

// loadGroup returns a group's in-memory state, and reads it from the database on first use. It returns nil if the group
// was never saved. The caller must hold writeMu.
func (l *Log) loadGroup(id raft.GroupID) (*groupState, error) {
	l.mu.Lock()
	g := l.groups[id]
	l.mu.Unlock()
	if g != nil || id == 0 {
		return g, nil
	}
	stored, err := l.readGroup(id)
	if err != nil || stored.meta == nil {
		return nil, err
	}
	g = &groupState{meta: stored.meta, presentRecords: stored.presentRecords}
	l.mu.Lock()
	l.groups[id] = g
	l.mu.Unlock()
	return g, nil
}

// storedGroup is a group as read from the database. meta is nil if the group does not exist.
type storedGroup struct {
	meta           *persistentlog.GroupMetadata
	presentRecords uint64
	lastBlock      raft.Block
}

// groupReader reads the records of one group from a consistent view of the database.
type groupReader struct {
	log *Log
	id  raft.GroupID
	it  *pebble.Iterator
}

func (l *Log) newGroupReader(id raft.GroupID) (*groupReader, error) {
	from := makeKey(id, 0, 0)
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: from[:], UpperBound: groupEndKey(id)})
	if err != nil {
		return nil, l.readError(id, 0, err)
	}
	return &groupReader{log: l, id: id, it: it}, nil
}

func (r *groupReader) close(err *error) { *err = errors.Join(*err, r.it.Close()) }

// currentIndex returns the index in the iterator's current key. It returns false unless the iterator is on a record of
// the wanted kind.
func (r *groupReader) currentIndex(want recordKind) (raft.Index, bool) {
	if !r.it.Valid() {
		return 0, false
	}
	_, k, index, ok := parseKey(r.it.Key())
	return index, ok && k == want
}

// readRecord returns the group's only record of kind k, without its checksum. found is false if there is no such
// record.
func (r *groupReader) readRecord(k recordKind) (record []byte, found bool, err error) {
	at := makeKey(r.id, k, 0)
	r.it.SeekGE(at[:])
	if !r.it.Valid() || !bytes.Equal(r.it.Key(), at[:]) {
		return nil, false, r.iteratorError(0)
	}
	record, err = r.currentRecord(0)
	return record, err == nil, err
}

// currentRecord verifies the record at the iterator's position and returns it without the checksum.
func (r *groupReader) currentRecord(index raft.Index) ([]byte, error) {
	value, err := r.it.ValueAndErr()
	if err != nil {
		return nil, r.log.readError(r.id, index, err)
	}
	record, err := verifyChecksum(r.it.Key(), value)
	if err != nil {
		return nil, r.log.damagedError(r.id, index, "record of kind %#x: %w", r.it.Key()[8], err)
	}
	return record, nil
}

// iteratorError returns the error that stopped the iterator, if any.
func (r *groupReader) iteratorError(index raft.Index) error {
	if err := r.it.Error(); err != nil {
		return r.log.readError(r.id, index, err)
	}
	return nil
}

func (r *groupReader) readLogRecord() (record logRecord, found bool, err error) {
	b, found, err := r.readRecord(kindLog)
	if err != nil || !found {
		return logRecord{}, false, err
	}
	record, err = parseLogRecord(b)
	if err != nil {
		return logRecord{}, false, r.log.damagedError(r.id, 0, "%w", err)
	}
	return record, true, nil
}

// readGroup reads and verifies a group's metadata and its last block.
func (l *Log) readGroup(id raft.GroupID) (stored storedGroup, err error) {
	r, err := l.newGroupReader(id)
	if err != nil {
		return storedGroup{}, err
	}
	defer r.close(&err)
	record, found, err := r.readLogRecord()
	if err != nil {
		return storedGroup{}, err
	}
	if !found {
		if r.it.First() {
			return storedGroup{}, l.damagedError(id, 0, "the record that stores the log's bounds is missing")
		}
		return storedGroup{}, r.iteratorError(0)
	}
	state := persistentlog.State{First: record.first, Next: record.next, Commit: record.commit}
	if err := r.readOptionalRecords(&state, record.presentRecords); err != nil {
		return storedGroup{}, err
	}
	if state.Trail, err = r.readTermRuns(record.first, record.next); err != nil {
		return storedGroup{}, err
	}
	if state.Memberships, err = r.readMemberships(); err != nil {
		return storedGroup{}, err
	}
	if uint64(len(state.Trail)) != record.termRunCount || uint64(len(state.Memberships)) != record.membershipCount {
		return storedGroup{}, l.damagedError(id, 0, "found %d term runs and %d memberships, want %d and %d",
			len(state.Trail), len(state.Memberships), record.termRunCount, record.membershipCount)
	}
	stored.presentRecords = record.presentRecords
	if stored.meta, err = persistentlog.NewGroupMetadata(state); err != nil {
		return storedGroup{}, l.damagedError(id, 0, "%w", err)
	}
	if record.first < record.next {
		stored.lastBlock, err = r.readLastBlock(stored.meta)
	}
	return stored, err
}

// readOptionalRecords reads the hard state, the bootstrap record and the snapshot pointer. Each must exist if and only if
// its bit is set in the bit mask has.
func (r *groupReader) readOptionalRecords(state *persistentlog.State, has uint64) error {
	for _, one := range []struct {
		kind   recordKind
		bit    uint64
		name   string
		decode func([]byte) error
	}{
		{kindHardState, hasHardState, "term and vote", func(b []byte) (err error) { state.Hard, err = wire.DecodeHardState(b); return }},
		{kindBootstrap, hasBootstrap, "bootstrap record", func(b []byte) (err error) { state.Birth, err = wire.DecodeBootstrap(b); return }},
		{kindSnapshot, hasSnapshot, "snapshot pointer", func(b []byte) (err error) { state.Snapshot, err = wire.DecodeSnapshotMeta(b); return }},
	} {
		record, found, err := r.readRecord(one.kind)
		if err != nil {
			return err
		}
		if found != (has&one.bit != 0) {
			return r.log.damagedError(r.id, 0, "%s: record present: got %t, want %t", one.name, found, !found)
		}
		if found {
			if err := one.decode(record); err != nil {
				return r.log.damagedError(r.id, 0, "%s: %w", one.name, err)
			}
		}
	}
	return nil
}

// readTermRuns reads the term runs that overlap the range [from, to).
func (r *groupReader) readTermRuns(from, to raft.Index) (termRuns []raft.TermRun, err error) {
	if from == to {
		return nil, nil
	}
	seek := makeKey(r.id, kindTermRun, from+1)
	for valid := r.it.SeekLT(seek[:]); valid; valid = r.it.Next() {
		first, ok := r.currentIndex(kindTermRun)
		if !ok || first >= to {
			break
		}
		record, err := r.currentRecord(first)
		if err != nil {
			return nil, err
		}
		term, err := parseUint64(record)
		if err != nil {
			return nil, r.log.damagedError(r.id, first, "term run: %w", err)
		}
		termRuns = append(termRuns, raft.TermRun{First: first, Term: raft.Term(term)})
	}
	if err := r.iteratorError(from); err != nil {
		return nil, err
	}
	if len(termRuns) == 0 {
		return nil, r.log.damagedError(r.id, from, "no term is recorded for the index")
	}
	return termRuns, nil
}

func (r *groupReader) readMemberships() (blocks []raft.Block, err error) {
	seek := makeKey(r.id, kindMembership, 0)
	for valid := r.it.SeekGE(seek[:]); valid; valid = r.it.Next() {
		index, ok := r.currentIndex(kindMembership)
		if !ok {
			break
		}
		b, err := r.currentBlock(index, nil)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, b)
	}
	return blocks, r.iteratorError(0)
}

// currentBlock returns a copy of the block at the iterator's position, and checks that the block matches its key. If
// allocate is not nil, it provides the memory for the copy.
func (r *groupReader) currentBlock(index raft.Index, allocate func(size int) []byte) (raft.Block, error) {
	value, err := r.it.ValueAndErr()
	if err != nil {
		return raft.Block{}, r.log.readError(r.id, index, err)
	}
	r.log.readBytes.Add(uint64(len(value)))
	var record []byte
	if allocate == nil {
		record = bytes.Clone(value)
	} else {
		record = allocate(len(value))
		copy(record, value)
	}
	b, err := raft.ParseBlock(record)
	if err != nil {
		return raft.Block{}, r.log.damagedError(r.id, index, "%w", err)
	}
	if b.Group() != r.id || b.First() != index {
		return raft.Block{}, r.log.damagedError(r.id, index, "this key contains the wrong block, that of group %d index %d", b.Group(), b.First())
	}
	return b, nil
}

// readLastBlock reads the last block of the log and checks it against the group's metadata.
func (r *groupReader) readLastBlock(s *persistentlog.GroupMetadata) (raft.Block, error) {
	end := makeKey(r.id, kindBlock+1, 0)
	r.it.SeekLT(end[:])
	index, ok := r.currentIndex(kindBlock)
	if !ok {
		if err := r.iteratorError(s.Next() - 1); err != nil {
			return raft.Block{}, err
		}
		return raft.Block{}, r.log.damagedError(r.id, s.Next()-1, "the log should contain entries %d to %d, but no block is stored", s.First(), s.Next())
	}
	b, err := r.currentBlock(index, nil)
	if err != nil {
		return raft.Block{}, err
	}
	if err := checkLastBlock(b, s); err != nil {
		return raft.Block{}, r.log.damagedError(r.id, index, "%w", err)
	}
	return b, nil
}

func checkLastBlock(b raft.Block, s *persistentlog.GroupMetadata) error {
	if b.Next() != s.Next() {
		return fmt.Errorf("the last block does not match the log's range: the block ends before %d, but the log ends before %d", b.Next(), s.Next())
	}
	if first, last := s.TermAt(max(b.First(), s.First())), s.TermAt(b.Next()-1); first != b.Term() || last != b.Term() {
		return fmt.Errorf("the last block has term %d, but the log records terms %d to %d for its entries", b.Term(), first, last)
	}
	for _, m := range s.Memberships() {
		if m.Term() != s.TermAt(m.First()) {
			return fmt.Errorf("the membership at index %d has term %d, but its entry in the log has term %d", m.First(), m.Term(), s.TermAt(m.First()))
		}
	}
	return nil
}
