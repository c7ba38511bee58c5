package logtest

import (
	"encoding/binary"
	"fmt"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Block encodes entries with the given bodies as one block. first is the index of its first entry, and chain the chain
// hash before that entry. Block copies the bodies.
func Block(group raft.GroupID, first raft.Index, term raft.Term, kind raft.Kind, time int64, chain uint64, bodies ...[]byte) raft.Block {
	size := raft.BlockHeaderSize
	for _, body := range bodies {
		size += len(body) + 5
	}
	buf := make([]byte, raft.BlockHeaderSize, size)
	for _, body := range bodies {
		buf = raft.AppendEntry(buf, body)
	}
	meta := raft.BlockMeta{
		Group: group, First: first, Count: uint32(len(bodies)), Term: term, Kind: kind, Time: time, Chain: chain,
	}
	return raft.NewBlock(meta, buf)
}

// Body returns a command that is unique to the given group, index and term. The command is size bytes long, or longer
// if needed to make it unique.
func Body(group raft.GroupID, index raft.Index, term raft.Term, size int) []byte {
	body := fmt.Appendf(make([]byte, 0, max(size, 32)), "%d/%d/%d/", group, index, term)
	x := uint64(group)<<48 ^ uint64(index)<<20 ^ uint64(term)
	for len(body) < size {
		x = x*6364136223846793005 + 1442695040888963407
		body = binary.LittleEndian.AppendUint64(body, x)
	}
	return body[:max(size, min(len(body), 32))]
}

// Builder makes consecutive blocks with correct indexes, times and chain hashes.
type Builder struct {
	Group  raft.GroupID
	Next   raft.Index // first index of the next block
	Chain  uint64     // chain hash before the next block
	Blocks []raft.Block
}

// Commands adds a block of commands with the given sizes in bytes, and returns b.
func (b *Builder) Commands(term raft.Term, sizes ...int) *Builder {
	bodies := make([][]byte, len(sizes))
	for i, size := range sizes {
		bodies[i] = Body(b.Group, b.Next+raft.Index(i), term, size)
	}
	return b.add(term, raft.KindCommand, bodies...)
}

// Single adds a block with one entry of the given kind, and returns b.
func (b *Builder) Single(term raft.Term, kind raft.Kind) *Builder {
	var body []byte
	if kind != raft.KindNoOp && kind != raft.KindClock {
		body = Body(b.Group, b.Next, term, 0)
	}
	return b.add(term, kind, body)
}

// Update returns an update that contains all blocks added so far.
func (b *Builder) Update() persistentlog.Update {
	return persistentlog.Update{Group: b.Group, Blocks: b.Blocks}
}

func (b *Builder) add(term raft.Term, kind raft.Kind, bodies ...[]byte) *Builder {
	time := timeAt(b.Next, term)
	block := Block(b.Group, b.Next, term, kind, time, b.Chain, bodies...)
	b.Blocks = append(b.Blocks, block)
	b.Next, b.Chain = block.Next(), block.ChainAfter()
	return b
}

// timeAt returns the cluster time for an entry or a snapshot. The result is never negative, even for a very high index.
func timeAt(index raft.Index, term raft.Term) int64 { return int64(index%(1<<40))*1000 + int64(term) }
