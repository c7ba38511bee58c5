package server

import (
	"sort"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// tailBudget is the room that the tails of all of a server's replicas share. A replica that finds it exceeded drops
// what it holds above its even share; nobody is asked to drop what is not yet saved.
type tailBudget struct {
	max      int64
	bytes    atomic.Int64
	replicas atomic.Int64
}

func (b *tailBudget) bytesPerReplica() int64 { return b.max / max(1, b.replicas.Load()) }

func (b *tailBudget) exceeded() bool { return b.bytes.Load() > b.max }

// tail holds a replica's recent blocks, contiguous up to the end of its log: followers are fed from it and commands are
// applied from it. What is not yet saved is always in it, so a range that it lacks can be read from the log.
type tail struct {
	blocks         []apply.ChainedBlock // from head on
	head           int
	next           raft.Index // the end of the log, also when no block is held
	chain          uint64     // the chain hash there
	savedEnd       raft.Index // below it everything is durable
	bytes          int64
	publishedBytes atomic.Int64 // bytes, for those who look from other goroutines
	budget         *tailBudget
}

func (t *tail) cachedBlocks() []apply.ChainedBlock { return t.blocks[t.head:] }

// first is the first index that is held; next when there is none.
func (t *tail) first() raft.Index {
	if t.head == len(t.blocks) {
		return t.next
	}
	return t.blocks[t.head].Block.First()
}

// reset empties the tail at the end of a log that begins anew.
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

// append puts a block at the end of the log; it first cuts what the block replaces. The block's chain hash must be the
// one that stands before it here, which is false only where two logs that match by index and term do not hold the same.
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

// truncate cuts the log's end from index from on. chain is the hash before it, which is believed where the tail does not
// reach back so far.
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

// chainBefore returns the chain hash before index and the term of the entry in front of it, where the tail knows both.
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

// evict drops blocks from the front while the budget is exceeded and the tail holds more than its share. What is not
// saved stays; how much that can be is bounded elsewhere, by what a leader takes and what it sends ahead of the answers.
func (t *tail) evict() { t.evictFor(0) }

// evictFor is evict for what is about to come.
func (t *tail) evictFor(bytes int64) {
	for t.head < len(t.blocks) && t.budget.bytes.Load()+bytes > t.budget.max && t.bytes+bytes > t.budget.bytesPerReplica() {
		if !t.dropFront(t.savedEnd) {
			break
		}
	}
}

// tailBytesKept is how much stays in a tail although nobody needs it now. A new leader sends it to followers that are
// a little behind. With less, a small program collects garbage so often that writes get slower.
const tailBytesKept = 4 << 20

// dropUnneeded drops saved blocks before the index needed, as long as tailBytesKept remain.
func (t *tail) dropUnneeded(needed raft.Index) {
	for t.head < len(t.blocks) && t.bytes-int64(t.blocks[t.head].Block.Size()) >= tailBytesKept {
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
