package persistentlog

import (
	"fmt"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/raft"
)

// GroupMetadata is a helper for PersistentLog implementations. It tracks one group's metadata: the log bounds, entry
// terms and memberships, and the records stored alongside the log, such as the term and vote. It also checks the rules
// documented on Update. The zero value represents a group that was never saved.
//
// Read-only methods may be called concurrently. All other methods require external locking.
type GroupMetadata struct {
	// state holds the metadata. A First or Next of 0 means 1. Time and Chain stay zero, because the State method takes them
	// from the last block.
	state State
}

// NewGroupMetadata returns a GroupMetadata for a group state that was loaded from disk. It ignores state.Time and
// state.Chain. The error matches ErrDamaged if state is inconsistent.
func NewGroupMetadata(state State) (*GroupMetadata, error) {
	if err := checkState(state); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	s := &GroupMetadata{state: state}
	s.state.Trail = slices.Clone(state.Trail)
	s.state.Memberships = slices.Clone(state.Memberships)
	s.state.Time, s.state.Chain = 0, 0
	return s, nil
}

func checkState(s State) error {
	switch {
	case s.First == 0 || s.First > s.Next:
		return fmt.Errorf("invalid log range: first index %d, next index %d", s.First, s.Next)
	case s.First > s.Snapshot.Index+1:
		return fmt.Errorf("first log index %d does not follow snapshot index %d: entries between them are missing", s.First, s.Snapshot.Index)
	case s.Next <= s.Snapshot.Index:
		return fmt.Errorf("snapshot index %d is past the last log index %d", s.Snapshot.Index, s.Next-1)
	case s.Commit >= s.Next:
		return fmt.Errorf("entry %d is committed, but the last log index is %d", s.Commit, s.Next-1)
	case (s.First < s.Next) != (len(s.Trail) > 0):
		return fmt.Errorf("the log from index %d to %d has an invalid number of term runs (runs of entries with the same term): %d", s.First, s.Next, len(s.Trail))
	case len(s.Trail) > 0 && s.Trail[0].First != s.First:
		return fmt.Errorf("first log index is %d, but the recorded terms begin at index %d", s.First, s.Trail[0].First)
	}
	for i, run := range s.Trail {
		if run.First >= s.Next || run.Term == 0 || i > 0 && (run.First <= s.Trail[i-1].First || run.Term <= s.Trail[i-1].Term) {
			return fmt.Errorf("term %d at index %d is out of order in the log from index %d to %d", run.Term, run.First, s.First, s.Next)
		}
	}
	for i, b := range s.Memberships {
		if b.Kind() != raft.KindMembership || b.First() < s.First || b.Next() > s.Next || i > 0 && b.First() < s.Memberships[i-1].Next() {
			return fmt.Errorf("membership block of kind %s at index %d is invalid or out of order in the log from index %d to %d", b.Kind(), b.First(), s.First, s.Next)
		}
	}
	return nil
}

// First returns the index of the first entry in the log. If the log is empty, First equals Next.
func (s *GroupMetadata) First() raft.Index { return max(s.state.First, 1) }

// Next returns the index after the last entry in the log.
func (s *GroupMetadata) Next() raft.Index { return max(s.state.Next, 1) }

// Snapshot returns the snapshot metadata that was last saved with Update.Snapshot.
func (s *GroupMetadata) Snapshot() raft.SnapshotMeta { return s.state.Snapshot }

// Commit returns the last saved commit index.
func (s *GroupMetadata) Commit() raft.Index { return s.state.Commit }

// Hard returns the last saved term and vote.
func (s *GroupMetadata) Hard() raft.HardState { return s.state.Hard }

// Bootstrap returns the group's bootstrap record. If none was saved, its list of voters is empty.
func (s *GroupMetadata) Bootstrap() raft.Birth { return s.state.Birth }

// TermRuns returns the terms of the log's entries. The slice is valid until the GroupMetadata changes, and must not be
// modified.
func (s *GroupMetadata) TermRuns() []raft.TermRun { return s.state.Trail }

// Memberships returns the log's membership blocks. The slice is valid until the GroupMetadata changes, and must not be
// modified.
func (s *GroupMetadata) Memberships() []raft.Block { return s.state.Memberships }

// TermAt returns the term of the entry at the given index. It returns 0 unless that entry is in the log or is the last
// entry that the snapshot covers.
func (s *GroupMetadata) TermAt(index raft.Index) raft.Term {
	if index >= s.state.First && index < s.state.Next {
		termRuns := s.state.Trail
		after := sort.Search(len(termRuns), func(i int) bool { return termRuns[i].First > index })
		return termRuns[after-1].Term
	}
	if index == s.state.Snapshot.Index {
		return s.state.Snapshot.Term
	}
	return 0
}

// State builds the value that PersistentLog.Load should return. The argument must be the log's final block (see
// Block.Clip). It is ignored if the log is empty.
func (s *GroupMetadata) State(last raft.Block) State {
	state := s.state
	state.First, state.Next = s.First(), s.Next()
	state.Trail = slices.Clone(s.state.Trail)
	state.Memberships = slices.Clone(s.state.Memberships)
	if state.First < state.Next {
		state.Time, state.Chain = last.Time(), last.ChainAfter()
	} else {
		state.Time, state.Chain = state.Snapshot.Time, state.Snapshot.Chain
	}
	return state
}

// Clone returns an independent copy.
func (s *GroupMetadata) Clone() *GroupMetadata {
	c := *s
	c.state.Trail = slices.Clone(s.state.Trail)
	c.state.Memberships = slices.Clone(s.state.Memberships)
	return &c
}

// Apply applies an update, which must have passed Validate.
func (s *GroupMetadata) Apply(u Update) {
	s.initBounds()
	if u.Hard != nil {
		s.state.Hard = *u.Hard
	}
	if u.Birth != nil {
		s.state.Birth = *u.Birth
	}
	if u.Snapshot != nil {
		s.state.Snapshot = *u.Snapshot
	}
	if u.Installed {
		at := u.Snapshot.Index
		s.state.First, s.state.Next = at+1, at+1
		s.state.Trail, s.state.Memberships = nil, nil
		// Limit the commit index to the snapshot's index, because the entries after the snapshot were just discarded.
		s.state.Commit = min(s.state.Commit, at)
	}
	for _, b := range u.Blocks {
		s.truncateFrom(b.First())
		s.appendBlock(b)
	}
	if u.Commit != 0 {
		s.state.Commit = u.Commit
	}
}

// Compact removes the entries up to and including the given index, like PersistentLog.Compact. An implementation that
// keeps some of the entries should pass the last index that it actually removes. The error matches ErrBadUpdate if the
// snapshot does not cover all removed entries.
func (s *GroupMetadata) Compact(through raft.Index) error {
	s.initBounds()
	if through < s.state.First {
		return nil
	}
	if through > s.state.Snapshot.Index {
		return fmt.Errorf("%w: cannot compact through %d, because the snapshot ends at %d: first save a newer snapshot's metadata with Update.Snapshot",
			ErrBadUpdate, through, s.state.Snapshot.Index)
	}
	first := min(through+1, s.state.Next)
	termRuns := s.state.Trail
	if first == s.state.Next {
		s.state.Trail = nil
	} else {
		// Keep the term run that contains the new first entry, and make it begin at that entry.
		keep := sort.Search(len(termRuns), func(i int) bool { return termRuns[i].First > first }) - 1
		s.state.Trail = slices.Clone(termRuns[keep:])
		s.state.Trail[0].First = first
	}
	s.state.Memberships = slices.DeleteFunc(s.state.Memberships, func(b raft.Block) bool { return b.First() < first })
	s.state.First = first
	return nil
}

func (s *GroupMetadata) initBounds() {
	s.state.First, s.state.Next = s.First(), s.Next()
}

func (s *GroupMetadata) truncateFrom(from raft.Index) {
	if from >= s.state.Next {
		return
	}
	termRuns := s.state.Trail
	s.state.Trail = termRuns[:sort.Search(len(termRuns), func(i int) bool { return termRuns[i].First >= from })]
	s.state.Memberships = slices.DeleteFunc(s.state.Memberships, func(b raft.Block) bool { return b.First() >= from })
	s.state.Next = from
}

func (s *GroupMetadata) appendBlock(b raft.Block) {
	if n := len(s.state.Trail); n == 0 || s.state.Trail[n-1].Term != b.Term() {
		s.state.Trail = append(s.state.Trail, raft.TermRun{First: b.First(), Term: b.Term()})
	}
	if b.Kind() == raft.KindMembership {
		s.state.Memberships = append(s.state.Memberships, b)
	}
	s.state.Next = b.Next()
}
