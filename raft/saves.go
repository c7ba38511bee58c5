package raft

import "time"

// saveTracker tracks which entries and which hard state are durable. Saves complete in order. They are identified by a
// sequence number that is never reused, rather than by term and index. An entry can be truncated and received again,
// and the completion of its first save must not acknowledge the second copy.
type saveTracker struct {
	othersHung bool // othersHung is true while another group's write to the shared log is stuck.

	lastIssued    SaveSeq // lastIssued is the latest save given to the server; this turn's save gets the next number.
	lastCompleted SaveSeq // lastCompleted is the latest save that was reported as durable.
	// durableEnd is the index after the last entry of the current log that is known to be on disk.
	durableEnd Index
	pending    []pendingSave
	// progressedAt is when a save last completed, or when a save was issued while none was pending.
	progressedAt time.Duration
	// othersProgressedAt is when the shared log last completed a write of any group.
	othersProgressedAt time.Duration
	// pauseGraceUsed is true if progressedAt was reset because the process had been paused, and there has been no progress since.
	pauseGraceUsed bool
	hardStateSeq   SaveSeq // hardStateSeq is the save that contains the current hard state.
	bootstrapSeq   SaveSeq // bootstrapSeq is the save that contains the current bootstrap record.
}

// pendingSave is the range of entries in a save that has not completed. A truncation shortens the range.
type pendingSave struct {
	seq         SaveSeq
	first, next Index
}

// openSeq returns the sequence number of the save that the current turn is building.
func (s *saveTracker) openSeq() SaveSeq { return s.lastIssued + 1 }

// recordAppend records that this turn's save contains the entries [first, next).
func (s *saveTracker) recordAppend(first, next Index) {
	if k := len(s.pending) - 1; k >= 0 && s.pending[k].seq == s.openSeq() && s.pending[k].next == first {
		s.pending[k].next = next
		return
	}
	s.pending = append(s.pending, pendingSave{seq: s.openSeq(), first: first, next: next})
}

// recordTruncation records that the entries at and after the given index no longer count as saved or pending.
func (s *saveTracker) recordTruncation(from Index) {
	s.durableEnd = min(s.durableEnd, from)
	for k := range s.pending {
		s.pending[k].first = min(s.pending[k].first, from)
		s.pending[k].next = min(s.pending[k].next, from)
	}
}

// recordInstall records that this turn's save replaces the log with a snapshot whose last index is next-1.
func (s *saveTracker) recordInstall(next Index) {
	s.durableEnd = 1
	s.pending = append(s.pending[:0], pendingSave{seq: s.openSeq(), first: 0, next: next})
}

// recordCompletion records that all saves up to seq are durable.
func (s *saveTracker) recordCompletion(now time.Duration, seq SaveSeq) {
	s.lastCompleted, s.progressedAt, s.pauseGraceUsed = max(s.lastCompleted, seq), now, false
	k := 0
	for ; k < len(s.pending) && s.pending[k].seq <= seq; k++ {
		if p := s.pending[k]; p.next > p.first {
			s.durableEnd = max(s.durableEnd, p.next)
		}
	}
	s.pending = append(s.pending[:0], s.pending[k:]...)
}

// pendingSeq returns seq if that save has not completed, and zero otherwise. Callers use the result as Send.Wait.
func (s *saveTracker) pendingSeq(seq SaveSeq) SaveSeq {
	if seq <= s.lastCompleted {
		return 0
	}
	return seq
}

// pendingSeqForIndex returns the latest pending save that contains an entry at or below match, or zero if all those
// entries are durable. The save may be from an earlier turn, because a repeated append must not be acknowledged while
// its entries are still being written.
func (s *saveTracker) pendingSeqForIndex(match Index) SaveSeq {
	if match < s.durableEnd {
		return 0
	}
	for k := len(s.pending) - 1; k >= 0; k-- {
		if p := s.pending[k]; p.next > p.first && p.first <= match {
			return s.pendingSeq(p.seq)
		}
	}
	return 0
}
