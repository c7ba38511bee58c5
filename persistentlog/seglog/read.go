package seglog

import (
	"fmt"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Groups implements persistentlog.PersistentLog.
func (l *Log) Groups() ([]raft.GroupID, error) {
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sortedGroupIDs(), nil
}

// Load implements persistentlog.PersistentLog.
func (l *Log) Load(id raft.GroupID) (persistentlog.State, error) {
	if err := l.checkUsable(); err != nil {
		return persistentlog.State{}, err
	}
	l.mu.Lock()
	g := l.groups[id]
	if g == nil {
		l.mu.Unlock()
		return persistentlog.State{First: 1, Next: 1, Hard: raft.HardState{Lost: l.tailLost}}, nil
	}
	state := g.meta.State(raft.Block{})
	state.Hard.Lost = state.Hard.Lost || l.tailLost
	if state.First == state.Next {
		l.mu.Unlock()
		return state, nil
	}
	read := blockReader{log: l, id: id, termRuns: slices.Clone(g.meta.TermRuns())}
	read.locateBlocks(&g.index, state.Next-1, state.Next, state.Next, 1)
	l.mu.Unlock()
	defer read.releaseSegments()
	blocks, err := read.readBlocks(state.Next-1, state.Next, 1)
	if err != nil {
		return persistentlog.State{}, err
	}
	state.Time, state.Chain = blocks[0].Time(), blocks[0].ChainAfter()
	return state, nil
}

// Blocks implements persistentlog.PersistentLog. It verifies the checksum, the position, the term and the chain hash of
// each block.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	if err := l.checkUsable(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	g := l.groups[id]
	first, next := raft.Index(1), raft.Index(1)
	if g != nil {
		first, next = g.meta.First(), g.meta.Next()
	}
	if err := storeKind.CheckRange(id, first, next, from, to); err != nil {
		l.mu.Unlock()
		return nil, err
	}
	to = min(to, next)
	read := blockReader{log: l, id: id, termRuns: copyTermRuns(g.meta.TermRuns(), from, to)}
	read.locateBlocks(&g.index, from, to, next, maxBytes)
	l.mu.Unlock()
	defer read.releaseSegments()
	return read.readBlocks(from, to, maxBytes)
}

// copyTermRuns returns a copy of the term runs that overlap the range [from, to).
func copyTermRuns(termRuns []raft.TermRun, from, to raft.Index) []raft.TermRun {
	begin := sort.Search(len(termRuns), func(i int) bool { return termRuns[i].First > from }) - 1
	end := sort.Search(len(termRuns), func(i int) bool { return termRuns[i].First >= to })
	return slices.Clone(termRuns[begin:end])
}

// blockReader holds the state of one call that reads blocks. The segments that it reads are not recycled until
// releaseSegments is called.
type blockReader struct {
	log      *Log
	id       raft.GroupID
	termRuns []raft.TermRun
	refs     []blockRef
	pinned   []*segment
}

// locateBlocks looks up the blocks that contain the range [from, to) and pins their segments. It stops once the blocks
// add up to maxBytes. The caller must hold Log.mu.
func (r *blockReader) locateBlocks(x *blockIndex, from, to, next raft.Index, maxBytes int) {
	bytes := 0
	x.forEachFrom(from, next, func(f blockRef) bool {
		if f.first >= to {
			return false
		}
		r.refs = append(r.refs, f)
		if n := len(r.pinned); n == 0 || r.pinned[n-1] != f.seg {
			f.seg.readers++
			r.pinned = append(r.pinned, f.seg)
		}
		if f.first >= from && f.validEnd >= f.next && f.next <= to {
			// Only whole blocks count, because the size of a clipped block is unknown until it is read.
			bytes += f.size
		}
		return bytes < maxBytes
	})
}

func (r *blockReader) releaseSegments() {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	for _, seg := range r.pinned {
		seg.readers--
	}
}

// mergedReadBytesMax limits the size of a read that covers several blocks. Merging reads avoids one system call for
// each small block.
const mergedReadBytesMax = 256 << 10

// countAdjacent returns how many of the leading blocks are close enough together to be fetched with one read.
func countAdjacent(blocks []blockRef) (count int) {
	begin, before, wanted := blocks[0].offset, blocks[0].offset, int64(0)
	for _, f := range blocks {
		end := f.offset + int64(f.size)
		wanted += int64(f.size)
		// Offsets do not always increase: a copied block can be stored after a block that follows it in the log.
		if count > 0 && (f.seg != blocks[0].seg || f.offset < before || end-begin > mergedReadBytesMax || end-begin > 2*wanted) {
			break
		}
		before = end
		count++
	}
	return count
}

func (r *blockReader) readBlocks(from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	collected := 0
	var chain uint64
	for rest := r.refs; len(rest) > 0; {
		n := countAdjacent(rest)
		begin, last := rest[0].offset, rest[n-1]
		b := make([]byte, last.offset+int64(last.size)-begin)
		if err := r.log.readAt(rest[0].seg, b, begin); err != nil {
			return nil, r.readError(rest[0], err)
		}
		for _, f := range rest[:n] {
			at := f.offset - begin
			part, err := r.decodeBlock(f, b[at:at+int64(f.size):at+int64(f.size)], from, min(f.validEnd, to))
			if err != nil {
				return nil, err
			}
			if len(blocks) > 0 && part.Chain() != chain {
				return nil, r.damagedError(f, "the block's chain hash is %016x, want %016x: an earlier entry differs from "+
					"the one that was saved", part.Chain(), chain)
			}
			blocks = append(blocks, part)
			from = part.Next()
			if collected += part.Size(); from >= to || collected >= maxBytes {
				return blocks, nil
			}
			chain = part.ChainAfter()
		}
		rest = rest[n:]
	}
	if len(blocks) == 0 {
		return nil, storedir.Damaged(r.log.segmentDir, r.id, from, "no block contains the index")
	}
	return blocks, nil
}

// decodeBlock verifies a block that was read from disk, and returns its entries in the range [from, to).
func (r *blockReader) decodeBlock(f blockRef, record []byte, from, to raft.Index) (raft.Block, error) {
	r.log.readBytes.Add(uint64(len(record)))
	whole, err := raft.ParseBlock(record)
	if err != nil {
		return raft.Block{}, r.damagedError(f, "%w", err)
	}
	if whole.Group() != r.id || whole.First() != f.first || whole.Next() != f.next {
		return raft.Block{}, r.damagedError(f, "found the wrong block (group %d, entries %d to %d)", whole.Group(), whole.First(), whole.Next())
	}
	part := whole.Clip(from, to)
	if from >= to || part.First() != from || part.Next() != to {
		return raft.Block{}, r.damagedError(f, "the block ends before %d, and entries up to %d are missing", whole.Next(), to)
	}
	for len(r.termRuns) > 1 && r.termRuns[1].First <= from {
		r.termRuns = r.termRuns[1:]
	}
	if r.termRuns[0].Term != whole.Term() || len(r.termRuns) > 1 && r.termRuns[1].First < to {
		return raft.Block{}, r.damagedError(f, "the block has term %d, which does not match the terms recorded for the log, %v", whole.Term(), r.termRuns)
	}
	return part, nil
}

// damagedError returns an ErrDamaged that includes the block's file and offset.
func (r *blockReader) damagedError(f blockRef, format string, args ...any) error {
	return storedir.Damaged(fmt.Sprintf("%s offset %d", f.seg.path, f.offset), r.id, f.first, format, args...)
}

// readError wraps an error from reading a block. A missing or truncated file counts as damage; other I/O errors do not.
func (r *blockReader) readError(f blockRef, err error) error {
	if isTooShort(err) || isNotExist(err) {
		return r.damagedError(f, "%w", err)
	}
	return fmt.Errorf("seglog: group %d index %d in %s: %w", r.id, f.first, f.seg.path, err)
}
