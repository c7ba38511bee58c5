package raft

import "fmt"

// failInvariant stops the Node permanently, because an invariant was broken. The actions of the current turn are
// discarded.
func (n *Node) failInvariant(what string) {
	if n.fault == nil {
		n.fault = fmt.Errorf("%w: group %d, server %d, term %d: %s", ErrFault, n.config.Group, n.config.ID, n.hardState.Term, what)
	}
}

// checkInvariants verifies the invariants that must hold at the end of every turn. It also runs in production, because
// a stopped replica does less harm than one that continues with corrupt state.
func (n *Node) checkInvariants() {
	t := &n.terms
	switch {
	case n.fault != nil:
	case n.commit > t.last():
		n.failInvariant("the commit index is past the end of the log")
	case t.first > n.snapshot.Index+1:
		n.failInvariant("entries are missing between the snapshot and the log")
	case n.saves.durableEnd > t.next:
		n.failInvariant("the durable index is past the end of the log")
	case t.lastTerm() > n.hardState.Term:
		n.failInvariant("the log has a newer term than the server")
	case n.role == RoleLeader && !n.votedForItself():
		n.failInvariant("the leader did not vote for itself")
	case n.hardState.Term < n.clock.previousTerm || n.commit < n.clock.previousCommit:
		n.failInvariant("the term or the commit index has decreased")
	}
	n.clock.previousTerm, n.clock.previousCommit = n.hardState.Term, n.commit
	for _, p := range n.leadership.progress {
		isMatchInRange := p.match < p.next && p.match <= t.last()
		hasLeakedBytes := len(p.inflight) == 0 && p.inflightBytes != 0
		if !isMatchInRange || p.inflightBytes < 0 || hasLeakedBytes {
			n.failInvariant("the progress of a follower is inconsistent")
		}
	}
}
