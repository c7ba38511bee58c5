package replica

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// admitAppend reports whether an append with blocks may be handled now. The Node never sees the contents of entries, so
// admitAppend checks their chain hashes, and decodes the membership entries.
func (r *Replica) admitAppend(m *raft.Message) bool {
	shared, want := r.lastSharedEntry(m)
	chain := r.comparison.cachedChain(shared)
	if chain == 0 && m.Term >= r.term && r.comparison.mustRead(shared) {
		r.comparison.withChain(shared, func(uint64) {}) // The leader repeats the append, which then finds the hash.
		return false
	}
	var err error
	if chain == 0 || chain == want {
		err = decodeAppend(m)
	} else {
		isCurrentLeader := m.Term >= r.term
		// Dispute only an entry of an earlier term, or the last one at this process's start. A leader that contradicts what it
		// has sent to this process is the one at fault, for example a reverted virtual machine.
		mayHaveOtherSource := shared.Term < m.Term || shared == r.comparison.last
		if isCurrentLeader && mayHaveOtherSource {
			r.contradicted.dispute(m, m.Term, shared.Index)
		}
		err = fmt.Errorf("entries starting at index %d do not follow entry %d of this log, although index and term match: chain hash %016x, want %016x",
			shared.Index+1, shared.Index, want, chain)
	}
	if err != nil {
		r.emitEvent(Event{Kind: EventDropped, Server: m.From, Err: err})
	}
	return err == nil
}

// lastSharedEntry returns the last entry of an append whose index and term are in this log too, and the chain hash that it
// has on the leader. The Node keeps its own entries up to there. Without such an entry, it returns the one before the blocks.
func (r *Replica) lastSharedEntry(m *raft.Message) (entry raft.Mark, chain uint64) {
	entry, chain = raft.Mark{Term: m.PrevTerm, Index: m.Blocks[0].First() - 1}, m.Blocks[0].Chain()
	for _, b := range m.Blocks {
		if b.First() >= r.tail.Next {
			break
		}
		own := r.node.LastPossibleMatch(raft.Mark{Term: b.Term(), Index: b.Next() - 1})
		if own.Term != b.Term() || own.Index < b.First() {
			break
		}
		entry, chain = own, b.Clip(b.First(), own.Index+1).ChainAfter()
	}
	return entry, chain
}

// mustRead reports whether this log has an entry whose chain hash only the disk can supply.
func (c *logComparison) mustRead(entry raft.Mark) bool {
	if entry.Index == 0 || entry.Index >= c.r.tail.First() || entry == c.read {
		return false
	}
	term, ok := c.r.node.TermAt(entry.Index)
	return ok && term == entry.Term
}

// decodeAppend checks that the blocks of an append continue each other, and sets m.Memberships.
func decodeAppend(m *raft.Message) (err error) {
	for i, b := range m.Blocks {
		if i+1 < len(m.Blocks) && b.ChainAfter() != m.Blocks[i+1].Chain() {
			return fmt.Errorf("inconsistent append message: entries starting at index %d do not follow the preceding entries (chain hash mismatch)", m.Blocks[i+1].First())
		}
	}
	m.Memberships, err = wire.DecodeMemberships(m.Blocks)
	return err
}
