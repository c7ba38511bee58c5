package storedir

import (
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Remains is the readable part of a log that may be damaged. No server may run on it, because it can lack votes.
type Remains struct {
	Store  raft.StoreID // zero if no file names it
	Groups map[raft.GroupID]*GroupRemains
	// Damage describes the damaged places.
	Damage []string
	// AllGroups is true if no damage can hide a further group.
	AllGroups bool
}

// GroupRemains is the readable part of one group's log.
type GroupRemains struct {
	// State results from the readable saves. Its Trail begins after the last damage that a save of the group follows.
	persistentlog.State
	// LastTerm is the term of the entry before Next.
	LastTerm raft.Term
	// EndIntact is true if no save that could have changed Next or LastTerm is missing.
	EndIntact bool
	// Committed has the entries that are proven to be committed.
	Committed TermEnds
	// Blocks has all intact blocks, including those that the server has replaced or compacted.
	Blocks []FoundBlock
}

// TermEnds describes entries of one log by the highest known index of each term. A leader only appends, so the log also
// has all earlier entries of that term.
type TermEnds map[raft.Term]raft.Index

// Add adds the entries of s.Trail, up to and including the given index.
func (t TermEnds) Add(s *persistentlog.State, through raft.Index) {
	for i, run := range s.Trail {
		next := s.Next
		if i+1 < len(s.Trail) {
			next = s.Trail[i+1].First
		}
		if run.First <= through {
			t[run.Term] = max(t[run.Term], min(next-1, through))
		}
	}
}

// FoundBlock describes an intact block, without keeping its entries in memory.
type FoundBlock struct {
	First raft.Index
	Term  raft.Term
	Kind  raft.Kind
	// Loose is true if the save around the block is damaged. Only a later entry's chain hash can then prove that the block
	// was ever part of the log.
	Loose bool
	// Chains has the chain hash before the first entry, and after each entry.
	Chains []uint64
	// Read reads the block again.
	Read func() (raft.Block, error)
}

// NewFoundBlock describes b, and keeps no reference to it.
func NewFoundBlock(b raft.Block, read func() (raft.Block, error)) FoundBlock {
	chains := append(make([]uint64, 0, b.Meta().Count+1), b.Chain())
	for body := range b.Entries() {
		chains = append(chains, raft.ChainNext(chains[len(chains)-1], b.Term(), b.Kind(), b.Time(), body))
	}
	return FoundBlock{First: b.First(), Term: b.Term(), Kind: b.Kind(), Chains: chains, Read: read}
}

// Last returns the index of the last entry.
func (b *FoundBlock) Last() raft.Index { return b.First + raft.Index(len(b.Chains)-2) }

// ChainAfter returns the chain hash after an index from First - 1 to Last.
func (b *FoundBlock) ChainAfter(index raft.Index) uint64 { return b.Chains[index+1-b.First] }
