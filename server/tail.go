package server

import (
	"sort"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// tailBudget is the memory limit that the tails of all replicas of a server share. While the limit is exceeded, each
// replica evicts the blocks above its equal share. Unsaved blocks are never evicted.
type tailBudget struct {
	max      int64
	bytes    atomic.Int64
	replicas atomic.Int64
}

func (b *tailBudget) bytesPerReplica() int64 { return b.max / max(1, b.replicas.Load()) }

func (b *tailBudget) exceeded() bool { return b.bytes.Load() > b.max }

// tail caches a replica's most recent blocks, without gaps up to the end of the log. Replication and execution both
// read from it. Unsaved entries are always in the tail, so any entry that it lacks can be read from the log.
type tail struct {
	blocks         []apply.ChainedBlock // the cached blocks start at head
	head           int
	next           raft.Index // the index after the last log entry, even if the cache is empty
	chain          uint64     // the chain hash at the end of the log
	savedEnd       raft.Index // all entries below this index are durable
	bytes          int64
	publishedBytes atomic.Int64 // a copy of bytes for other goroutines
	budget         *tailBudget
}

func (t *tail) cachedBlocks() []apply.ChainedBlock { return t.blocks[t.head:] }

// first returns the first cached index, or next if the cache is empty.
func (t *tail) first() raft.Index {
	if t.head == len(t.blocks) {
		return t.next
	}
	return t.blocks[t.head].Block.First()
}

// reset empties the tail, and sets the index and chain hash at which the log continues.
func (t *tail) reset(next raft.Index, chain uint64) {
	t.addBytes(-t.bytes)
	clear(t.blocks)
	t.blocks, t.head = t.blocks[:0], 0
	t.next, t.chain = next, chain
}

func (t *tail) addBytes(bytes int64) {
	t.bytes += bytes
	t.publishedBytes.Store(t.bytes)
	t.budget.bytes.Add(bytes)
}

// append adds a block to the end of the log, after truncating the entries that the block replaces. It returns false if
// the block's chain hash does not continue the log. That happens only if two logs match in index and term but differ in
// content.
func (t *tail) append(b raft.Block) bool {
	if b.First() < t.next && !t.truncate(b.First(), b.Chain()) {
		return false
	}
	if b.First() != t.next || b.Chain() != t.chain {
		return false
	}
	t.evictFor(int64(b.Size()))
	t.chain, t.next = b.ChainAfter(), b.Next()
	t.blocks = append(t.blocks, apply.ChainedBlock{Block: b, ChainAfter: t.chain})
	t.addBytes(int64(b.Size()))
	return true
}

// truncate removes all entries at or after the index from. It returns false if chain differs from the hash of the
// remaining log. If no cached block remains, truncate accepts chain unchecked.
func (t *tail) truncate(from raft.Index, chain uint64) bool {
	for len(t.blocks) > t.head {
		last := &t.blocks[len(t.blocks)-1]
		if last.Block.Next() <= from {
			break
		}
		t.addBytes(-int64(last.Block.Size()))
		part := last.Block.Clip(last.Block.First(), from)
		if part.Meta().Count > 0 {
			*last = apply.ChainedBlock{Block: part, ChainAfter: part.ChainAfter()}
			t.addBytes(int64(part.Size()))
			break
		}
		*last = apply.ChainedBlock{}
		t.blocks = t.blocks[:len(t.blocks)-1]
	}
	t.next, t.chain = from, chain
	t.savedEnd = min(t.savedEnd, from)
	if n := len(t.blocks); n > t.head {
		return t.blocks[n-1].ChainAfter == chain
	}
	return true
}

// find returns the position of the block that holds index, or -1.
func (t *tail) find(index raft.Index) int {
	held := t.cachedBlocks()
	if index >= t.next || len(held) == 0 || index < held[0].Block.First() {
		return -1
	}
	if last := len(held) - 1; index >= held[last].Block.First() {
		return t.head + last
	}
	return t.head + sort.Search(len(held), func(k int) bool { return held[k].Block.Next() > index })
}

// slice appends the blocks that hold the entries from index from up to, not including, index to, clipped at both ends.
// It appends nothing and reports false when part of the range is not held.
func (t *tail) slice(dst []raft.Block, from, to raft.Index) ([]raft.Block, bool) {
	k := t.find(from)
	if k < 0 || to > t.next {
		return dst, false
	}
	for ; k < len(t.blocks) && t.blocks[k].Block.First() < to; k++ {
		dst = append(dst, t.blocks[k].Block.Clip(from, to))
	}
	return dst, true
}

// chainBefore returns the chain hash and the term of the entry before index. ok is false if that entry is not cached.
func (t *tail) chainBefore(index raft.Index) (chain uint64, term raft.Term, ok bool) {
	k := t.find(index - 1)
	if k < 0 {
		return 0, 0, false
	}
	b := t.blocks[k]
	if b.Block.Next() == index {
		return b.ChainAfter, b.Block.Term(), true
	}
	return b.Block.Clip(b.Block.First(), index).ChainAfter(), b.Block.Term(), true
}

// unsavedBytes returns how many bytes of blocks are not durable yet.
func (t *tail) unsavedBytes() (bytes int64) {
	for k := len(t.blocks) - 1; k >= t.head && t.blocks[k].Block.Next() > t.savedEnd; k-- {
		bytes += int64(t.blocks[k].Block.Size())
	}
	return bytes
}

// evict drops the oldest blocks while the budget is exceeded and the tail holds more than its share. Unsaved blocks
// stay. The leader's limits on uncommitted and in-flight entries bound their size.
func (t *tail) evict() { t.evictFor(0) }

// evictFor is like evict, but also makes space for the given number of new bytes.
func (t *tail) evictFor(bytes int64) {
	for t.head < len(t.blocks) && t.budget.bytes.Load()+bytes > t.budget.max && t.bytes+bytes > t.budget.bytesPerReplica() {
		if !t.dropFront(t.savedEnd) {
			break
		}
	}
}

// tailBytesKept is how much a tail keeps even if no follower needs it now. A new leader sends these blocks to followers
// that are slightly behind. With a smaller value, a small program collects garbage so often that writes slow down.
const tailBytesKept = 4 << 20

// dropUnneeded drops saved blocks before the index needed, as long as tailBytesKept remain. If the tails of a server
// hold more than that together, a tail keeps only its equal share.
func (t *tail) dropUnneeded(needed raft.Index) {
	share := tailBytesKept / max(1, t.budget.replicas.Load())
	for t.head < len(t.blocks) && t.bytes >= share {
		size := int64(t.blocks[t.head].Block.Size())
		if t.bytes-size < share || t.budget.bytes.Load()-size < tailBytesKept {
			break
		}
		if !t.dropFront(min(needed, t.savedEnd)) {
			break
		}
	}
}

// dropFront drops the oldest block if all its entries are before the index, and reports whether it did.
func (t *tail) dropFront(before raft.Index) bool {
	front := &t.blocks[t.head]
	if front.Block.Next() > before {
		return false
	}
	t.addBytes(-int64(front.Block.Size()))
	*front = apply.ChainedBlock{}
	t.head++
	if t.head > 32 && t.head > len(t.blocks)/2 {
		n := copy(t.blocks, t.blocks[t.head:])
		clear(t.blocks[n:])
		t.blocks, t.head = t.blocks[:n], 0
	}
	return true
}
