package raft

// Contradiction returns the index of a committed entry that the sender of m lacks, although Raft guarantees that a leader
// has it (Leader Completeness, dissertation 3.6.3). It returns zero if the terms in m prove no such thing.
//
// No loss or delay of messages causes a contradiction. It means that the group has two histories, usually because stores
// were restored from different moments. Step drops such a message. Call Contradiction before Step. If the result is not
// zero, stop the replica once the sender has committed an entry of its own term.
func (n *Node) Contradiction(m *Message) Index {
	index := n.contradictedEntry(m)
	if index == 0 || n.validateMessage(m) != nil {
		return 0
	}
	return index
}

func (n *Node) contradictedEntry(m *Message) Index {
	switch {
	case m.Type == MessageReadIndexResponse:
		return n.contradictedBy(m.Commit, m.Term) // A read index is a committed entry of the leader's own term.
	case m.Term < n.hardState.Term:
		return 0 // A deposed leader may lack entries that were committed after its term.
	case m.Type == MessageHeartbeatRequest && m.PrevIndex == m.Commit:
		return n.contradictedBy(m.PrevIndex, m.PrevTerm)
	case m.Type == MessageSnapshotOffer:
		return n.contradictedBy(m.Snapshot.Index, m.Snapshot.Term)
	case m.Type != MessageAppendRequest:
		return 0
	}
	index := n.contradictedBy(m.PrevIndex, m.PrevTerm)
	for k := 0; index == 0 && k < len(m.Blocks) && m.Blocks[k].First() <= n.commit; k++ {
		b := &m.Blocks[k]
		index = n.contradictedBy(b.First(), b.Term())
		if index == 0 {
			index = n.contradictedBy(min(b.Next()-1, n.commit), b.Term())
		}
	}
	return index
}

// contradictedBy returns a committed entry that cannot be in one log with the given entry, or zero. Terms never decrease
// within a log, so the given entry may also be compacted here, or lie after the commit index.
func (n *Node) contradictedBy(index Index, term Term) Index {
	committed := min(index, n.commit)
	own, known := n.terms.termAt(committed)
	var contradicts bool
	switch {
	case !known:
		contradicts = term > n.terms.baseTerm // The entry is compacted here, so its term was at most baseTerm.
	case index == committed:
		contradicts = term != own // Both entries have the same index.
	default:
		contradicts = term < own // The given entry follows the committed one, so its term cannot be older.
	}
	if contradicts {
		return committed
	}
	return 0
}

// LastPossibleMatch returns the last entry that this log can share with a log that ends with the given entry. It returns
// zero if there is none, or if that entry is compacted.
func (n *Node) LastPossibleMatch(end Mark) Mark {
	index, term := n.terms.lastPossibleMatch(end.Index, end.Term)
	return Mark{Term: term, Index: index}
}
