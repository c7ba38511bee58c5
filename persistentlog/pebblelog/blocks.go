package pebblelog

import "github.com/oarlock/oarlock/raft"

// Blocks implements persistentlog.PersistentLog. It verifies the checksum, the position, the term and the chain hash of
// each block.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	r, err := l.newGroupReader(id)
	if err != nil {
		return nil, err
	}
	defer r.close(&err)
	record, _, err := r.readLogRecord()
	if err != nil {
		return nil, err
	}
	first := max(record.first, l.cachedFirstIndex(id), 1)
	if err := storeKind.CheckRange(id, first, max(record.next, 1), from, to); err != nil {
		return nil, err
	}
	to = min(to, record.next)
	termRuns, err := r.readTermRuns(from, to)
	if err != nil {
		return nil, err
	}
	s := blockScan{reader: r, termRuns: termRuns, next: record.next}
	return s.readBlocks(from, to, maxBytes)
}

// cachedFirstIndex returns the group's first index according to the in-memory state, which includes compactions that
// are not yet on disk. It returns 0 if the group is not in memory.
func (l *Log) cachedFirstIndex(id raft.GroupID) raft.Index {
	l.mu.Lock()
	defer l.mu.Unlock()
	if g := l.groups[id]; g != nil {
		return g.meta.First()
	}
	return 0
}

// blockScan reads consecutive blocks of one group.
type blockScan struct {
	reader         *groupReader
	termRuns       []raft.TermRun // the remaining term runs, starting with the one that contains the next entry
	next           raft.Index     // the index after the last entry of the log
	arena          []byte
	remainingBytes int
}

const (
	// arenaBytes is the size of a buffer that small blocks share, because a separate allocation for each would be
	// expensive.
	arenaBytes = 64 << 10
	// arenaBlockBytesMax is the size of the largest block that uses a shared buffer.
	arenaBlockBytesMax = 4 << 10
)

// allocate returns a buffer for one record.
func (s *blockScan) allocate(size int) []byte {
	if size > arenaBlockBytesMax {
		return make([]byte, size)
	}
	if size > len(s.arena) {
		s.arena = make([]byte, min(arenaBytes, max(s.remainingBytes, size)))
	}
	record := s.arena[:size:size]
	s.arena = s.arena[size:]
	return record
}

func (s *blockScan) readBlocks(from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	r := s.reader
	seek := makeKey(r.id, kindBlock, from+1)
	r.it.SeekLT(seek[:])
	at, ok := r.currentIndex(kindBlock)
	var chain uint64
	for collected := 0; from < to; {
		if !ok {
			if err := r.iteratorError(from); err != nil {
				return nil, err
			}
			return nil, r.log.damagedError(r.id, from, "no block contains this entry, although the log extends to index %d (exclusive)", s.next)
		}
		s.remainingBytes = maxBytes - collected
		whole, err := r.currentBlock(at, s.allocate)
		if err != nil {
			return nil, err
		}
		// A block is valid only up to the start of the next block. Any later entries in it were replaced.
		end := s.next
		r.it.Next()
		if at, ok = r.currentIndex(kindBlock); ok {
			end = min(end, at)
		} else if err := r.iteratorError(whole.Next()); err != nil {
			return nil, err // An I/O error must not be mistaken for the end of the log.
		}
		b := whole.Clip(from, min(end, to))
		if err := s.checkBlock(whole, b, from, min(end, to)); err != nil {
			return nil, err
		}
		if len(blocks) > 0 && b.Chain() != chain {
			return nil, r.log.damagedError(r.id, from, "the block's chain hash is %016x, want %016x: an earlier entry "+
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
func (s *blockScan) checkBlock(whole, part raft.Block, from, to raft.Index) error {
	r := s.reader
	if from >= to || part.First() != from || part.Next() != to {
		return r.log.damagedError(r.id, max(from, whole.Next()), "the block at %d ends before %d, and entries up to %d are missing",
			whole.First(), whole.Next(), to)
	}
	for len(s.termRuns) > 1 && s.termRuns[1].First <= from {
		s.termRuns = s.termRuns[1:]
	}
	if s.termRuns[0].Term != whole.Term() || len(s.termRuns) > 1 && s.termRuns[1].First < to {
		return r.log.damagedError(r.id, from, "the block at %d has term %d, which does not match the terms recorded for the log, %v", whole.First(), whole.Term(), s.termRuns)
	}
	return nil
}
