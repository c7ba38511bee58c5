package raft

import "time"

// Mark identifies an entry by its index and term. Of two committed entries, the later one has the larger Mark.
type Mark struct {
	Term  Term
	Index Index
}

func (m Mark) less(o Mark) bool {
	if m.Term != o.Term {
		return m.Term < o.Term
	}
	return m.Index < o.Index
}

// A server learns of its removal from its own log. If it was down at the time, it learns from any peer that has a
// committed membership without it. The server then stops campaigning but keeps running. A later membership can make it
// a member again.

// markOf returns the Mark of a membership in the log. If the entry was compacted, the snapshot's term is used. That
// keeps Marks in log order, because no other membership lies between the entry and the snapshot's index.
func (n *Node) markOf(at MembershipAt) Mark {
	term, ok := n.terms.termAt(at.Index)
	if !ok && at.Index > 0 {
		term = n.snapshot.Term
	}
	return Mark{Term: term, Index: at.Index}
}

// hasRemovalNotice reports whether a peer has reported a committed membership without this server, and no later
// membership has added the server again.
func (n *Node) hasRemovalNotice() bool { return n.reportedRemoval != Mark{} }

// handleRemovalNotice accepts a peer's notice that this server was removed, if the peer's membership is newer than the
// local one. An older membership proves nothing, because the peer may not know yet that this server was added. A notice
// for the local membership is also accepted if that membership excludes this server: it shows that the membership is
// committed.
func (n *Node) handleRemovalNotice(m *Message) {
	told, at := Mark{Term: m.LastTerm, Index: m.LastIndex}, n.memberships[len(n.memberships)-1]
	_, in := at.Membership.Find(n.config.ID, n.config.Store)
	own := n.markOf(at)
	switch {
	case n.role == RoleLeader:
		return
	case told.less(own):
		return // A later membership may have added this server, which would then wrongly stop campaigning.
	case told == own && in:
		return // The notice names the local membership, which includes this server.
	case !n.reportedRemoval.less(told):
		return // This server already has that notice, or a newer one.
	}
	n.reportedRemoval = told
	n.trace(Trace{Kind: TraceRefusedByPeer, Server: m.From, Refusal: RefusalRemoved})
	if n.role != RoleFollower {
		n.becomeFollower(n.clock.now, n.hardState.Term, n.leader)
	}
}

// clearRemovalIfMember discards the removal notice if a newer membership includes this server.
func (n *Node) clearRemovalIfMember(at MembershipAt) {
	_, ok := at.Membership.Find(n.config.ID, n.config.Store)
	n.wasMember = n.wasMember || ok
	if ok && !n.markOf(at).less(n.reportedRemoval) {
		n.reportedRemoval = Mark{}
	}
}

// notifyIfRemoved sends a removal notice if the sender of m is in neither the committed membership nor any later one.
// The notice identifies the membership entry, so that a recently added server can see that its own membership is newer.
func (n *Node) notifyIfRemoved(m *Message) {
	certain := n.commit
	// If this server has received a removal notice, treat the entry that the notice names as committed. If several servers
	// were removed together, one of them may have to notify the others.
	if term, ok := n.terms.termAt(n.reportedRemoval.Index); ok && term == n.reportedRemoval.Term {
		certain = max(certain, n.reportedRemoval.Index)
	}
	k := len(n.memberships) - 1
	for ; k >= 0; k-- {
		if _, is := n.memberships[k].Membership.Find(m.From, m.FromStore); is {
			return
		}
		if n.memberships[k].Index <= certain {
			break
		}
	}
	// A notice must name a committed membership entry. The initial membership has none, and has removed nobody.
	if k < 0 || n.memberships[k].Index == 0 {
		return
	}
	mark := n.markOf(n.memberships[k])
	n.trace(Trace{Kind: TraceRefused, Server: m.From, Refusal: RefusalRemoved})
	n.queueMessage(Message{
		Type: MessageRefusal, To: m.From, ToStore: m.FromStore, Refusal: RefusalRemoved, LastIndex: mark.Index, LastTerm: mark.Term,
	}, 0)
}

// needsRemovalProbe reports whether this server must ask if it is still a member when it has no leader. That applies to
// servers that normally start no elections: learners, former voters, witnesses, and servers that wait for a snapshot.
// Without asking, they would never learn that they were removed while they were down.
func (n *Node) needsRemovalProbe() bool {
	if !n.bootstrapped || n.hardState.Lost {
		return false
	}
	if n.isRemovedByOwnLog() || n.hasRemovalNotice() {
		return false // The server already knows the answer.
	}
	return !n.mayLead() || n.election.needSnapshot || n.config.Witness
}

// sendRemovalProbe sends pre-vote requests only to provoke a removal notice. The server does not become a
// pre-candidate, so it ignores any votes.
func (n *Node) sendRemovalProbe(now time.Duration) {
	n.restartElectionTimer(now)
	n.leader = peer{}
	n.requestVotes(MessagePreVoteRequest, n.hardState.Term+1, false)
}
