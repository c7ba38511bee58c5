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
	// Runs has all intact entries, including those that the server has replaced or compacted.
	Runs []Run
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

// Run describes consecutive intact entries of one term, without keeping them in memory.
type Run struct {
	First, Last raft.Index
	Term        raft.Term
	// Kind is that of the first entry. A membership or a step of a rollback has a run of its own.
	Kind raft.Kind
	// Loose is true if the run is one block, and the save around it is damaged. Only a later entry's chain hash can then
	// prove that the block was ever part of the log.
	Loose bool
	// Read reads the entries in the range [from, to) again, which must lie in the run.
	Read func(from, to raft.Index, each func(raft.Block) error) error

	chainBefore, chainAfter uint64
}

// NewRun returns a run of the entries of b, and keeps no reference to b. The caller sets Read.
func NewRun(b raft.Block) Run {
	return Run{First: b.First(), Last: b.Next() - 1, Term: b.Term(), Kind: b.Kind(), chainBefore: b.Chain(), chainAfter: b.ChainAfter()}
}

// Extend adds the entries of b if they continue the run, and reports whether they do.
func (r *Run) Extend(b raft.Block) bool {
	if r.Loose || standsAlone(r.Kind) || standsAlone(b.Kind()) || b.First() != r.Last+1 || b.Term() != r.Term || b.Chain() != r.chainAfter {
		return false
	}
	r.Last, r.chainAfter = b.Next()-1, b.ChainAfter()
	return true
}

func standsAlone(kind raft.Kind) bool {
	return kind == raft.KindMembership || kind == raft.KindRollback
}

// ChainAfter returns the chain hash after an index from First - 1 to Last. Between those, it reads a block.
func (r *Run) ChainAfter(index raft.Index) (chain uint64, err error) {
	switch index {
	case r.First - 1:
		return r.chainBefore, nil
	case r.Last:
		return r.chainAfter, nil
	}
	err = r.Read(index, index+1, func(b raft.Block) error {
		chain = b.ChainAfter()
		return nil
	})
	return chain, err
}
