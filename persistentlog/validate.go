package persistentlog

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Validate checks all updates passed to one Save. Call it before writing anything, so that a rejected Save has no
// effect. Each update is checked against the state produced by the preceding updates for its group.
//
// The metadata callback must return the group's GroupMetadata, or nil if the group was never saved. Validate does not
// modify the GroupMetadata. The error matches ErrBadUpdate and identifies the group and the violated rule.
func Validate(updates []Update, metadata func(raft.GroupID) *GroupMetadata) error {
	if len(updates) == 1 {
		return validateUpdate(metadata(updates[0].Group), updates[0])
	}
	type seen struct {
		// metadata is a copy of the group's metadata with the earlier updates applied. It is nil until a second update for
		// the group appears.
		metadata *GroupMetadata
		first    int
	}
	groups := make(map[raft.GroupID]seen, len(updates))
	for i, u := range updates {
		earlier, again := groups[u.Group]
		if !again {
			if err := validateUpdate(metadata(u.Group), u); err != nil {
				return err
			}
			groups[u.Group] = seen{first: i}
			continue
		}
		if earlier.metadata == nil {
			earlier.metadata = new(GroupMetadata)
			if s := metadata(u.Group); s != nil {
				earlier.metadata = s.Clone()
			}
			earlier.metadata.Apply(updates[earlier.first])
		}
		if err := earlier.metadata.Validate(u); err != nil {
			return err
		}
		earlier.metadata.Apply(u)
		groups[u.Group] = earlier
	}
	return nil
}

func validateUpdate(s *GroupMetadata, u Update) error {
	if s == nil {
		s = new(GroupMetadata)
	}
	return s.Validate(u)
}

// Validate checks u against the rules documented on Update. The error matches ErrBadUpdate and describes the first
// violation.
func (s *GroupMetadata) Validate(u Update) error {
	if u.Group == 0 {
		return badUpdateError(u, "the group id must not be 0")
	}
	if err := s.validateRecords(u); err != nil {
		return err
	}
	first, next := s.First(), s.Next()
	if u.Installed {
		if u.Snapshot == nil {
			return badUpdateError(u, "Installed is set without Snapshot")
		}
		first, next = u.Snapshot.Index+1, u.Snapshot.Index+1
	}
	next, err := s.validateBlocks(u, first, next)
	if err != nil {
		return err
	}
	if err := s.validateSnapshot(u, next); err != nil {
		return err
	}
	switch {
	case u.Commit == 0:
	case u.Commit >= next:
		return badUpdateError(u, "commit %d is past the last log index %d", u.Commit, next-1)
	case u.Commit < s.state.Commit && !u.Installed:
		return badUpdateError(u, "the commit index decreases from %d to %d", s.state.Commit, u.Commit)
	}
	return nil
}

func (s *GroupMetadata) validateRecords(u Update) error {
	if h, old := u.Hard, s.state.Hard; h != nil {
		switch {
		case h.Term < old.Term:
			return badUpdateError(u, "the term decreases from %d to %d", old.Term, h.Term)
		case old.Lost && !h.Lost:
			return badUpdateError(u, "Hard.Lost must not be cleared once it is set")
		case h.Term == old.Term && old.Vote != 0 && h.Vote != old.Vote:
			return badUpdateError(u, "the vote of term %d changes from server %d to %d", h.Term, old.Vote, h.Vote)
		case h.Term == old.Term && old.Vote != 0 && h.VoteStore != old.VoteStore:
			return badUpdateError(u, "the vote of term %d for server %d changes from store %s to %s", h.Term, h.Vote, old.VoteStore, h.VoteStore)
		}
	}
	if b, old := u.Birth, s.state.Birth; b != nil {
		switch {
		case len(b.Membership.Voters) == 0:
			return badUpdateError(u, "the bootstrap record (Birth) has no voters")
		case len(old.Membership.Voters) > 0 && !old.Same(*b):
			return badUpdateError(u, "the bootstrap record (Birth) differs from the one already saved")
		case old.Complete && !b.Complete:
			return badUpdateError(u, "a complete bootstrap record (Birth) must not become incomplete")
		}
	}
	return nil
}

// validateBlocks checks the update's blocks against a log that contains the entries [first, next). It returns the index
// after the last entry once the blocks are appended.
func (s *GroupMetadata) validateBlocks(u Update, first, next raft.Index) (raft.Index, error) {
	if len(u.Blocks) == 0 {
		return next, nil
	}
	from := u.Blocks[0].First()
	switch {
	case from > next:
		return 0, badUpdateError(u, "blocks begin at %d, but the last log index is %d: entries between them are missing", from, next-1)
	case from < first:
		return 0, badUpdateError(u, "blocks begin at %d, before the first log index %d", from, first)
	}
	var before raft.Term
	if u.Installed {
		before = u.Snapshot.Term
	} else {
		before = s.TermAt(from - 1)
		if from <= s.state.Commit {
			return 0, badUpdateError(u, "blocks replace entries from %d, but entry %d is committed", from, s.state.Commit)
		}
		if from <= s.state.Snapshot.Index {
			return 0, badUpdateError(u, "blocks replace entries from %d, but the snapshot covers entries through %d", from, s.state.Snapshot.Index)
		}
	}
	for i, b := range u.Blocks {
		switch {
		case b.IsBlank():
			return 0, badUpdateError(u, "the block at %d has no bytes", b.First())
		case b.Group() != u.Group:
			return 0, badUpdateError(u, "the block at %d belongs to group %d", b.First(), b.Group())
		case i > 0 && b.First() != u.Blocks[i-1].Next():
			return 0, badUpdateError(u, "the block at %d is not contiguous with the previous block, which ends before %d", b.First(), u.Blocks[i-1].Next())
		case b.Term() < before:
			return 0, badUpdateError(u, "the block at %d has term %d, which is lower than the preceding term %d", b.First(), b.Term(), before)
		}
		before = b.Term()
	}
	return u.Blocks[len(u.Blocks)-1].Next(), nil
}

// validateSnapshot checks the update's snapshot pointer. next is the index after the last entry once the update's
// blocks are appended.
func (s *GroupMetadata) validateSnapshot(u Update, next raft.Index) error {
	p := u.Snapshot
	if p == nil {
		return nil
	}
	switch {
	case p.Index == 0:
		return badUpdateError(u, "the snapshot has no index")
	case p.Group != u.Group:
		return badUpdateError(u, "the snapshot at %d belongs to group %d", p.Index, p.Group)
	case u.Installed:
		return nil
	case p.Index < s.state.Snapshot.Index:
		return badUpdateError(u, "the snapshot index decreases from %d to %d", s.state.Snapshot.Index, p.Index)
	case p.Index >= next:
		return badUpdateError(u, "snapshot index %d is past the last log index %d", p.Index, next-1)
	}
	if term := s.termAfterUpdate(u, p.Index); term != 0 && term != p.Term {
		return badUpdateError(u, "the snapshot at %d has term %d, but the log has term %d there", p.Index, p.Term, term)
	}
	return nil
}

// termAfterUpdate returns what TermAt would return after the update's blocks are appended.
func (s *GroupMetadata) termAfterUpdate(u Update, index raft.Index) raft.Term {
	for _, b := range u.Blocks {
		if index >= b.First() && index < b.Next() {
			return b.Term()
		}
	}
	return s.TermAt(index)
}

func badUpdateError(u Update, format string, args ...any) error {
	return fmt.Errorf("%w: group %d: %s", ErrBadUpdate, u.Group, fmt.Sprintf(format, args...))
}
