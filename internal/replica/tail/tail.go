// Package tail caches the most recent blocks of each replica's log, within a limit that all replicas of a server share.
package tail

import (
	"reflect"
	"sort"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// Budget is the memory limit that the log caches (tails) of all replicas of a server share. While the limit is exceeded,
// each replica evicts the blocks above its equal share. Unsaved blocks are never evicted.
type Budget struct {
	Max      int64
	Bytes    atomic.Int64 // the size of all tails
	Replicas atomic.Int64 // the number of running replicas
}

// BytesPerReplica returns the equal share of one replica.
func (b *Budget) BytesPerReplica() int64 { return b.Max / max(1, b.Replicas.Load()) }

// Exceeded reports whether the tails together hold more than the limit.
func (b *Budget) Exceeded() bool { return b.Bytes.Load() > b.Max }

// Tail caches a replica's most recent blocks, without gaps up to the end of the log. Replication and execution both
// read from it. Unsaved entries are always in the tail, so any entry that it lacks can be read from the log.
type Tail struct {
	blocks []apply.ChainedBlock // the cached blocks are blocks[head:]
	head   int

	// dropped is the entry before the cached blocks, or zero if unknown. An append to an empty cache is compared with it.
	dropped      raft.Mark
	droppedChain uint64

	Next     raft.Index // the index after the last log entry, even if the cache is empty
	Chain    uint64     // the chain hash at the end of the log
	SavedEnd raft.Index // all entries below this index are durable; the replica raises it after a save

	Bytes          int64
	PublishedBytes atomic.Int64 // a copy of Bytes for other goroutines
	Budget         *Budget
}

// Blocks returns all cached blocks. The result is valid until the tail changes.
func (t *Tail) Blocks() []apply.ChainedBlock { return t.blocks[t.head:] }

// First returns the first cached index, or Next if the cache is empty.
func (t *Tail) First() raft.Index {
	if t.head == len(t.blocks) {
		return t.Next
	}
	return t.blocks[t.head].Block.First()
}

// Reset empties the tail, and sets the entry and the chain hash after which the log continues.
func (t *Tail) Reset(last raft.Mark, chain uint64) {
	t.addBytes(-t.Bytes)
	clear(t.blocks)
	t.blocks, t.head = t.blocks[:0], 0
	t.Next, t.Chain = last.Index+1, chain
	t.dropped, t.droppedChain = last, chain
}

func (t *Tail) addBytes(bytes int64) {
	t.Bytes += bytes
	t.PublishedBytes.Store(t.Bytes)
	t.Budget.Bytes.Add(bytes)
}

// Append adds a block to the end of the log, after truncating the entries that the block replaces. It returns false if
// the block's chain hash does not continue the log. That happens only if two logs match in index and term but differ in
// content.
func (t *Tail) Append(b raft.Block) bool {
	if b.First() < t.Next && !t.truncate(b.First(), b.Chain()) {
		return false
	}
	if b.First() != t.Next || b.Chain() != t.Chain {
		return false
	}
	t.evictFor(int64(b.Size()))
	t.Chain, t.Next = b.ChainAfter(), b.Next()
	t.blocks = append(t.blocks, apply.ChainedBlock{Block: b, ChainAfter: t.Chain})
	t.addBytes(int64(b.Size()))
	return true
}

// truncate removes all entries at or after the given index. It returns false if chain differs from the hash of the
// remaining log. If no cached block remains, truncate accepts chain unchecked.
func (t *Tail) truncate(from raft.Index, chain uint64) bool {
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
	t.Next, t.Chain = from, chain
	t.SavedEnd = min(t.SavedEnd, from)
	if from <= t.dropped.Index {
		t.dropped, t.droppedChain = raft.Mark{}, 0
	}
	if n := len(t.blocks); n > t.head {
		return t.blocks[n-1].ChainAfter == chain
	}
	return true
}

// find returns the position of the block that holds index, or -1.
func (t *Tail) find(index raft.Index) int {
	held := t.Blocks()
	if index >= t.Next || len(held) == 0 || index < held[0].Block.First() {
		return -1
	}
	if last := len(held) - 1; index >= held[last].Block.First() {
		return t.head + last
	}
	return t.head + sort.Search(len(held), func(k int) bool { return held[k].Block.Next() > index })
}

// From returns the block that holds index and all later ones, or nil if that entry is not cached. The result is valid
// until the tail changes.
func (t *Tail) From(index raft.Index) []apply.ChainedBlock {
	if k := t.find(index); k >= 0 {
		return t.blocks[k:]
	}
	return nil
}

// Slice appends to dst the blocks that hold the entries [from, to), clipped to that range. If part of the range is not
// cached, it appends nothing and returns false.
func (t *Tail) Slice(dst []raft.Block, from, to raft.Index) ([]raft.Block, bool) {
	k := t.find(from)
	if k < 0 || to > t.Next {
		return dst, false
	}
	for ; k < len(t.blocks) && t.blocks[k].Block.First() < to; k++ {
		dst = append(dst, t.blocks[k].Block.Clip(from, to))
	}
	return dst, true
}

// ChainBefore returns the chain hash and the term of the entry before index. ok is false if that entry is not cached.
func (t *Tail) ChainBefore(index raft.Index) (chain uint64, term raft.Term, ok bool) {
	k := t.find(index - 1)
	if k < 0 && t.dropped.Index != 0 && t.dropped.Index == index-1 {
		return t.droppedChain, t.dropped.Term, true
	}
	if k < 0 {
		return 0, 0, false
	}
	b := t.blocks[k]
	if b.Block.Next() == index {
		return b.ChainAfter, b.Block.Term(), true
	}
	return b.Block.Clip(b.Block.First(), index).ChainAfter(), b.Block.Term(), true
}

// UnsavedBytes returns how many bytes of blocks are not durable yet.
func (t *Tail) UnsavedBytes() (bytes int64) {
	for k := len(t.blocks) - 1; k >= t.head && t.blocks[k].Block.Next() > t.SavedEnd; k-- {
		bytes += int64(t.blocks[k].Block.Size())
	}
	return bytes
}

// Evict drops the oldest blocks while the budget is exceeded and the tail holds more than its share. Unsaved blocks
// stay. The leader's limits on uncommitted and in-flight entries bound their size.
func (t *Tail) Evict() { t.evictFor(0) }

// evictFor is like Evict, but also makes space for the given number of new bytes.
func (t *Tail) evictFor(bytes int64) {
	for t.head < len(t.blocks) && t.Budget.Bytes.Load()+bytes > t.Budget.Max && t.Bytes+bytes > t.Budget.BytesPerReplica() {
		if !t.dropFront(t.SavedEnd) {
			break
		}
	}
}

// bytesKept is how much a tail keeps even if no follower needs it now. A new leader sends these blocks to followers
// that are slightly behind. With a smaller value, a small program collects garbage so often that writes slow down.
const bytesKept = 4 << 20

// DropUnneeded drops the oldest saved blocks that lie before the given index. It stops before this tail falls below its
// equal share of bytesKept, or all tails of the server together fall below bytesKept.
func (t *Tail) DropUnneeded(needed raft.Index) {
	share := bytesKept / max(1, t.Budget.Replicas.Load())
	for t.head < len(t.blocks) && t.Bytes >= share {
		size := int64(t.blocks[t.head].Block.Size())
		if t.Bytes-size < share || t.Budget.Bytes.Load()-size < bytesKept {
			break
		}
		if !t.dropFront(min(needed, t.SavedEnd)) {
			break
		}
	}
}

// dropFront drops the oldest block if all its entries are before the index, and reports whether it did.
func (t *Tail) dropFront(before raft.Index) bool {
	front := &t.blocks[t.head]
	if front.Block.Next() > before {
		return false
	}
	t.addBytes(-int64(front.Block.Size()))
	t.dropped, t.droppedChain = raft.Mark{Term: front.Block.Term(), Index: front.Block.Next() - 1}, front.ChainAfter
	*front = apply.ChainedBlock{}
	t.head++
	if t.head > 32 && t.head > len(t.blocks)/2 {
		n := copy(t.blocks, t.blocks[t.head:])
		clear(t.blocks[n:])
		t.blocks, t.head = t.blocks[:n], 0
	}
	return true
}

// ReleaseMemory drops all saved blocks before the given index. If no blocks remain, it also frees the slice that held
// them, if that slice takes more than listBytesMax.
func (t *Tail) ReleaseMemory(needed raft.Index, listBytesMax uintptr) {
	for t.head < len(t.blocks) {
		if !t.dropFront(min(needed, t.SavedEnd)) {
			return
		}
	}
	t.blocks, t.head = t.blocks[:0], 0
	if uintptr(cap(t.blocks))*reflect.TypeFor[apply.ChainedBlock]().Size() > listBytesMax {
		t.blocks = nil
	}
}
