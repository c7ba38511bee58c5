package raft

import "slices"

// A store that was put back to an old copy lacks entries that it has acknowledged, so its vote does not show that a
// candidate has all committed entries (design/consensus.md#the-rule-for-votes).

// The values of Message.lastLeader that are not an Origin.Leader.
const (
	leaderUnreported = iota // An operator has accepted the sender's store, or its log is lost.
	leaderNone              // The sender's log is empty.
	leaderUnknown           // The sender has no origin for the term of its last entry.
	leaderKnownMin
)

// voteWeight says in which elections a store's vote counts.
type voteWeight uint8

const (
	countsAlways voteWeight = iota
	countsIfUnanimous
	countsNever
)

// withOwnLog adds to a request for a vote, or to its response, what the receiver needs to judge this store.
func (n *Node) withOwnLog(m Message) Message {
	m.LastIndex, m.LastTerm = n.terms.last(), n.terms.lastTerm()
	switch {
	case n.lineage.Accepted, n.hardState.Lost: // A lost log never votes, and has its own report.
	case m.LastIndex == 0:
		m.setLastLeader(leaderNone)
	default:
		m.setLastLeader(n.lineage.leaderOf(m.LastTerm))
	}
	return m
}

// reportsLog reports whether the sender of m may be judged. A program's own transport may omit the last entry of a response.
func (m *Message) reportsLog() bool {
	return m.lastLeader() == leaderNone || m.lastLeader() != leaderUnreported && m.LastIndex != 0
}

// isBehindMark reports whether the sender of m lacked a committed entry that it is known to have saved.
func (n *Node) isBehindMark(m *Message) bool {
	mark := n.lineage.markOf(m.sender())
	if mark == nil || !m.reportsLog() {
		return false
	}
	return mark.Old || m.LastTerm < mark.Saved.Term || m.LastIndex < mark.Saved.Index
}

// weigh judges the store that has sent a request for a vote, or a response.
func (n *Node) weigh(m *Message) voteWeight {
	theirs, own := m.lastLeader(), n.lineage.leaderOf(m.LastTerm)
	areBothKnown := theirs >= leaderKnownMin && own >= leaderKnownMin
	switch {
	case areBothKnown && theirs != own:
		return countsNever // The winner would overwrite a second history.
	case !n.isBehindMark(m):
		return countsAlways
	case areBothKnown, n.terms.has(m.LastIndex, m.LastTerm):
		// If only the terms are equal, the store compares its chain hash with the winner's before it accepts an entry.
		return countsIfUnanimous
	}
	return countsNever // The copy may have written entries of its own.
}

// grantOf returns the response that grants a vote or a pre-vote.
func (n *Node) grantOf(request *Message, t MessageType) Message {
	response := n.withOwnLog(Message{Type: t, To: request.From, ToStore: request.FromStore, Term: request.Term})
	response.setDoubtsCandidate(n.weigh(request) != countsAlways)
	return response
}

// judgeCandidate records that the sender of a request for a pre-vote is an old copy, if the request is newer than its mark.
// Such a copy may never answer this server's own requests, whose term is old.
func (n *Node) judgeCandidate(m *Message) {
	mark, ownTerm := n.lineage.markOf(m.sender()), m.Term-1
	isNewerThanMark := mark == nil || ownTerm > mark.Saved.Term
	if isNewerThanMark && n.weigh(m) != countsAlways {
		n.markAsOld(m.sender())
	}
}

// showsOldCopy reports whether a response casts doubt on its sender or on this server.
func (n *Node) showsOldCopy(m *Message) bool {
	return m.doubtsCandidate() || n.weigh(m) != countsAlways
}

// recordResponse records a response that was sent after the current request, so that its sender cannot just seem old.
func (n *Node) recordResponse(m *Message) {
	e, weight := &n.election, n.weigh(m)
	if weight != countsAlways {
		n.markAsOld(m.sender())
		e.doubt(m.sender())
	}
	if m.doubtsCandidate() {
		e.doubt(peer{n.config.ID, n.config.Store})
	}
	e.recordVote(m.From, m.FromStore, !m.Reject && weight != countsNever)
}

// Suspected reports that the sender of m takes this store for an old copy. That changes no vote, because a majority of old
// copies must keep serving. It only sets StoreMark.Old of this store, and not even that while a leader is known.
func (n *Node) Suspected(m *Message) {
	if n.leader == (peer{}) && n.membership().IsVoter(m.From, m.FromStore) {
		n.markAsOld(peer{n.config.ID, n.config.Store})
	}
}

func (n *Node) markAsOld(p peer) {
	if mark := n.markOfMember(p); mark != nil && !mark.Old {
		mark.Old = true
		n.lineageChanges++
	}
}

func (e *electionState) doubt(p peer) {
	if !slices.Contains(e.doubted, p) {
		e.doubted = append(e.doubted, p)
	}
}

// hasEnoughVotes reports whether a quorum without old copies has granted its votes, or else every voter. In that case, no
// log that still exists is better than this server's.
func (n *Node) hasEnoughVotes() bool {
	e := &n.election
	hasGranted := func(v Member) bool { return e.hasVoted(v, true) }
	counts := func(v Member) bool {
		return hasGranted(v) && !slices.ContainsFunc(e.doubted, func(p peer) bool { return v.hasIdentity(p.id, p.store) })
	}
	return n.quorum().isReached(counts) || n.quorum().isUnanimous(hasGranted)
}
