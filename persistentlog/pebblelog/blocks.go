package pebblelog

import "github.com/oarlock/oarlock/raft"

// Blocks implements persistentlog.PersistentLog. It verifies the checksum, the position, the term and the chain hash of
// each block.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	if err := l.usable(); err != nil {
		return nil, err
	}
	r, err := l.reader(id)
	if err != nil {
		return nil, err
	}
	defer r.close(&err)
	record, _, err := r.logRecord()
	if err != nil {
		return nil, err
	}
	first := max(record.first, l.compactedTo(id), 1)
	if err := storeKind.CheckRange(id, first, max(record.next, 1), from, to); err != nil {
		return nil, err
	}
	to = min(to, record.next)
	trail, err := r.runs(from, to)
	if err != nil {
		return nil, err
	}
	s := blockScan{reader: r, trail: trail, next: record.next}
	return s.collect(from, to, maxBytes)
}

// cachedFirstIndex returns the group's first index according to the in-memory state, which includes compactions that
// are not yet on disk. It returns 0 if the group is not in memory.
func (l *Log) compactedTo(id raft.GroupID) raft.Index {
	l.mu.Lock()
	defer l.mu.Unlock()
	if g := l.groups[id]; g != nil {
		return g.spine.First()
	}
	return 0
}

// blockScan reads consecutive blocks of one group.
type blockScan struct {
	reader *groupReader
	trail  []raft.TermRun // the remaining term runs, starting with the one that contains the next entry
	next   raft.Index     // the index after the last entry of the log
	room   []byte
	budget int
}

const (
	// arenaBytes is the size of a buffer that small blocks share, because a separate allocation for each would be
	// expensive.
	roomBytes = 64 << 10
	// arenaBlockBytesMax is the size of the largest block that uses a shared buffer.
	roomBlockMax = 4 << 10
)

// allocate returns a buffer for one record.
func (s *blockScan) take(size int) []byte {
	if size > roomBlockMax {
		return make([]byte, size)
	}
	if size > len(s.room) {
		s.room = make([]byte, min(roomBytes, max(s.budget, size)))
	}
	record := s.room[:size:size]
	s.room = s.room[size:]
	return record
}

func (s *blockScan) collect(from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	r := s.reader
	seek := makeKey(r.id, kindBlock, from+1)
	r.it.SeekLT(seek[:])
	at, ok := r.at(kindBlock)
	var chain uint64
	for collected := 0; from < to; {
		if !ok {
			if err := r.failed(from); err != nil {
				return nil, err
			}
			return nil, r.log.damaged(r.id, from, "no block contains this entry, although the log extends to index %d (exclusive)", s.next)
		}
		s.budget = maxBytes - collected
		whole, err := r.block(at, s.take)
		if err != nil {
			return nil, err
		}
		// A block is valid only up to the start of the next block. Any later entries in it were replaced.
		end := s.next
		r.it.Next()
		if at, ok = r.at(kindBlock); ok {
			end = min(end, at)
		} else if err := r.failed(whole.Next()); err != nil {
			return nil, err // An I/O error must not be mistaken for the end of the log.
		}
		b := whole.Clip(from, min(end, to))
		if err := s.check(whole, b, from, min(end, to)); err != nil {
			return nil, err
		}
		if len(blocks) > 0 && b.Chain() != chain {
			return nil, r.log.damaged(r.id, from, "the block's chain hash is %016x, want %016x: an earlier entry "+
				"differs from the one that was saved",
				b.Chain(), chain)
		}
		blocks = append(blocks, b)
		collected += b.Size()
		if from = b.Next(); from >= to || collected >= maxBytes {
			break
		}
		chain = b.ChainAfter()
	}
	return blocks, nil
}

// checkBlock verifies that part, which was clipped from whole, covers exactly the range [from, to) and has the expected
// term.
func (s *blockScan) check(whole, part raft.Block, from, to raft.Index) error {
	r := s.reader
	if from >= to || part.First() != from || part.Next() != to {
		return r.log.damaged(r.id, max(from, whole.Next()), "the block at %d ends before %d, and entries up to %d are missing",
			whole.First(), whole.Next(), to)
	}
	for len(s.trail) > 1 && s.trail[1].First <= from {
		s.trail = s.trail[1:]
	}
	if s.trail[0].Term != whole.Term() || len(s.trail) > 1 && s.trail[1].First < to {
		return r.log.damaged(r.id, from, "the block at %d has term %d, which does not match the terms recorded for the log, %v", whole.First(), whole.Term(), s.trail)
	}
	return nil
}
