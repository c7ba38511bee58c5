package seglog

import (
	"fmt"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
	"github.com/oarlock/oarlock/raft"
)

// Groups implements persistentlog.PersistentLog.
func (l *Log) Groups() ([]raft.GroupID, error) {
	if err := l.usable(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sorted(), nil
}

// Load implements persistentlog.PersistentLog.
func (l *Log) Load(id raft.GroupID) (persistentlog.State, error) {
	if err := l.usable(); err != nil {
		return persistentlog.State{}, err
	}
	l.mu.Lock()
	g := l.groups[id]
	if g == nil {
		l.mu.Unlock()
		return persistentlog.State{First: 1, Next: 1, Hard: raft.HardState{Lost: l.lost}}, nil
	}
	state := g.spine.State(raft.Block{})
	state.Hard.Lost = state.Hard.Lost || l.lost
	if state.First == state.Next {
		l.mu.Unlock()
		return state, nil
	}
	read := reading{log: l, id: id, trail: slices.Clone(g.spine.Trail())}
	read.add(&g.index, state.Next-1, state.Next, state.Next, 1)
	l.mu.Unlock()
	defer read.done()
	blocks, err := read.blocks(state.Next-1, state.Next, 1)
	if err != nil {
		return persistentlog.State{}, err
	}
	state.Time, state.Chain = blocks[0].Time(), blocks[0].ChainAfter()
	return state, nil
}

// Blocks implements persistentlog.PersistentLog. It verifies the checksum, the position, the term and the chain hash of
// each block.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	if err := l.usable(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	g := l.groups[id]
	first, next := raft.Index(1), raft.Index(1)
	if g != nil {
		first, next = g.spine.First(), g.spine.Next()
	}
	if err := storeKind.CheckRange(id, first, next, from, to); err != nil {
		l.mu.Unlock()
		return nil, err
	}
	to = min(to, next)
	read := reading{log: l, id: id, trail: runsOf(g.spine.Trail(), from, to)}
	read.add(&g.index, from, to, next, maxBytes)
	l.mu.Unlock()
	defer read.done()
	return read.blocks(from, to, maxBytes)
}

// copyTermRuns returns a copy of the term runs that overlap the range [from, to).
func runsOf(trail []raft.TermRun, from, to raft.Index) []raft.TermRun {
	begin := sort.Search(len(trail), func(i int) bool { return trail[i].First > from }) - 1
	end := sort.Search(len(trail), func(i int) bool { return trail[i].First >= to })
	return slices.Clone(trail[begin:end])
}

// blockReader holds the state of one call that reads blocks. The segments that it reads are not recycled until
// releaseSegments is called.
type reading struct {
	log   *Log
	id    raft.GroupID
	trail []raft.TermRun
	found []found
	held  []*segment
}

// locateBlocks looks up the blocks that contain the range [from, to) and pins their segments. It stops once the blocks
// add up to maxBytes. The caller must hold Log.mu.
func (r *reading) add(x *index, from, to, next raft.Index, maxBytes int) {
	bytes := 0
	x.walk(from, next, func(f found) bool {
		if f.first >= to {
			return false
		}
		r.found = append(r.found, f)
		if n := len(r.held); n == 0 || r.held[n-1] != f.seg {
			f.seg.readers++
			r.held = append(r.held, f.seg)
		}
		if f.first >= from && f.end >= f.next && f.next <= to {
			// Only whole blocks count, because the size of a clipped block is unknown until it is read.
			bytes += f.size
		}
		return bytes < maxBytes
	})
}

func (r *reading) done() {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	for _, seg := range r.held {
		seg.readers--
	}
}

// mergedReadBytesMax limits the size of a read that covers several blocks. Merging reads avoids one system call for
// each small block.
const runBytes = 256 << 10

// countAdjacent returns how many of the leading blocks are close enough together to be fetched with one read.
func run(blocks []found) (count int) {
	begin, before, wanted := blocks[0].offset, blocks[0].offset, int64(0)
	for _, f := range blocks {
		end := f.offset + int64(f.size)
		wanted += int64(f.size)
		// Offsets do not always increase: a copied block can be stored after a block that follows it in the log.
		if count > 0 && (f.seg != blocks[0].seg || f.offset < before || end-begin > runBytes || end-begin > 2*wanted) {
			break
		}
		before = end
		count++
	}
	return count
}

func (r *reading) blocks(from, to raft.Index, maxBytes int) (blocks []raft.Block, err error) {
	collected := 0
	var chain uint64
	for rest := r.found; len(rest) > 0; {
		n := run(rest)
		begin, last := rest[0].offset, rest[n-1]
		b := make([]byte, last.offset+int64(last.size)-begin)
		if err := r.log.readAt(rest[0].seg, b, begin); err != nil {
			return nil, r.readError(rest[0], err)
		}
		for _, f := range rest[:n] {
			at := f.offset - begin
			part, err := r.block(f, b[at:at+int64(f.size):at+int64(f.size)], from, min(f.end, to))
			if err != nil {
				return nil, err
			}
			if len(blocks) > 0 && part.Chain() != chain {
				return nil, r.damaged(f, "the block's chain hash is %016x, want %016x: an earlier entry differs from "+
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
		return nil, storedir.Damaged(r.log.segments, r.id, from, "no block contains the index")
	}
	return blocks, nil
}

// decodeBlock verifies a block that was read from disk, and returns its entries in the range [from, to).
func (r *reading) block(f found, record []byte, from, to raft.Index) (raft.Block, error) {
	r.log.readBytes.Add(uint64(len(record)))
	whole, err := raft.ParseBlock(record)
	if err != nil {
		return raft.Block{}, r.damaged(f, "%w", err)
	}
	if whole.Group() != r.id || whole.First() != f.first || whole.Next() != f.next {
		return raft.Block{}, r.damaged(f, "found the wrong block (group %d, entries %d to %d)", whole.Group(), whole.First(), whole.Next())
	}
	part := whole.Clip(from, to)
	if from >= to || part.First() != from || part.Next() != to {
		return raft.Block{}, r.damaged(f, "the block ends before %d, and entries up to %d are missing", whole.Next(), to)
	}
	for len(r.trail) > 1 && r.trail[1].First <= from {
		r.trail = r.trail[1:]
	}
	if r.trail[0].Term != whole.Term() || len(r.trail) > 1 && r.trail[1].First < to {
		return raft.Block{}, r.damaged(f, "the block has term %d, which does not match the terms recorded for the log, %v", whole.Term(), r.trail)
	}
	return part, nil
}

// damagedError returns an ErrDamaged that includes the block's file and offset.
func (r *reading) damaged(f found, format string, args ...any) error {
	return storedir.Damaged(fmt.Sprintf("%s offset %d", f.seg.path, f.offset), r.id, f.first, format, args...)
}

// readError wraps an error from reading a block. A missing or truncated file counts as damage; other I/O errors do not.
func (r *reading) readError(f found, err error) error {
	if isTooShort(err) || isNotExist(err) {
		return r.damaged(f, "%w", err)
	}
	return fmt.Errorf("seglog: group %d index %d in %s: %w", r.id, f.first, f.seg.path, err)
}
