package raft

import "time"

// acceptLeaderMessage processes the fields that all messages from a leader share. It returns false if the caller must
// ignore the rest of the message. That is the case if the sender's term is old, if this server itself leads that term
// (which should be impossible), or if this server has lost log entries and must not respond.
func (n *Node) acceptLeaderMessage(now time.Duration, m *Message) bool {
	if m.Term < n.hardState.Term {
		// The stale leader learns the newer term from the answer, and steps down.
		n.sendAfterHardState(Message{
			Type: MessageAppendResponse, To: m.From, ToStore: m.FromStore, Term: n.hardState.Term, Reject: true,
			PrevIndex: m.PrevIndex, LastIndex: n.terms.last(),
		}, 0)
		return false
	}
	if n.role == RoleLeader && m.Term == n.hardState.Term {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Reason: "a second leader in one term"})
		return false
	}
	followsSender := n.role == RoleFollower && n.leader == m.sender()
	if m.Term > n.hardState.Term || !followsSender {
		n.becomeFollower(now, m.Term, m.sender())
	}
	n.restartElectionTimer(now)
	n.election.leaderMessageAt = now
	n.election.campaignDelayed, n.election.leaderCommit = false, max(n.election.leaderCommit, m.Commit)
	// Only a newly confirmed round renews the refusal of votes. A leader that can send but not receive would
	// otherwise prevent elections for ever.
	if m.Confirmed > n.election.confirmedRound {
		n.election.leaderlessTimeouts = 0
		n.election.confirmedRound = m.Confirmed
		n.election.leaderConfirmed, n.election.leaderConfirmedAt = true, now
		n.election.promised, n.election.promisedAt = true, now
	}
	n.clock.observeClusterTime(m.Term, m.Time)
	return !n.hardState.Lost
}

func (n *Node) handleHeartbeatRequest(now time.Duration, m *Message) {
	if !n.acceptLeaderMessage(now, m) {
		return
	}
	n.learnTimeout(m.From, m.neededTimeout(), m.neededTimeout())
	// A heartbeat names the entry at its commit index. If this log has that entry, all earlier entries match too (Log
	// Matching, dissertation 3.5). Without that check, this server could commit the stale entries of another leader.
	namesCommittedEntry := m.Commit > 0 && m.Commit == m.PrevIndex
	if namesCommittedEntry && n.terms.has(m.PrevIndex, m.PrevTerm) {
		n.commitTo(m.Commit)
	}
	response := Message{
		Type: MessageHeartbeatResponse, To: m.From, ToStore: m.FromStore, Term: n.hardState.Term, Round: m.Round,
		LastIndex: n.terms.last(), LastTerm: n.terms.lastTerm(), WantSnapshot: n.asksForSnapshot(), Promise: n.promiseDuration(),
		Applied: n.reportedExecutedIndex(), Full: n.diskFull, KindMax: kindMax,
	}
	response.setSyncTime(n.delays.sync.median())
	response.setWitnessNeeds(n.wantedSnapshot)
	if n.canCampaign() {
		response.Priority = n.config.Priority
	}
	if response.LastTerm == n.hardState.Term {
		// The last entry is from this leader, so all earlier entries match too (Log Matching). The response repeats the
		// match index, in case an acknowledgement was lost. It reports only entries that are already durable, because
		// it must not wait for the disk: a slow follower disk must not depose a healthy leader.
		response.Match = min(response.LastIndex, n.saves.durableEnd-1)
	}
	n.sendAfterHardState(response, 0)
}

// commitTo advances the commit index. The caller must have verified that the log matches the leader's up to index.
func (n *Node) commitTo(index Index) {
	if index > n.commit {
		n.commit = min(index, n.terms.last())
	}
}

// Committed notifies the Node that the entry with this index and term is committed. Use it if a leader announces that by
// other means than a Raft message. The call has no effect unless this server is a follower and has that entry. All
// earlier entries then match too (Log Matching).
func (n *Node) Committed(now time.Duration, index Index, term Term) {
	if !n.beginInput(now) {
		return
	}
	if n.role != RoleFollower || n.hardState.Lost {
		return
	}
	if index > n.commit && n.terms.has(index, term) {
		n.commitTo(index)
	}
}

// handleAppendRequest implements AppendEntries (dissertation 3.5). Matching entries are kept, so that a duplicated or
// delayed message never truncates entries that were acknowledged after it was sent.
func (n *Node) handleAppendRequest(now time.Duration, m *Message) {
	if !n.acceptLeaderMessage(now, m) {
		return
	}
	if n.Erased() {
		return // Do not acknowledge: the leader could make this server a voter while it has no state.
	}
	if n.switchingTo != 0 {
		return // The log is about to be replaced. The leader sends the entries again.
	}
	if m.PrevIndex > n.commit {
		// Above the commit index, the previous entry must match. Committed entries need no check, even if they are
		// compacted, because the leader is guaranteed to have them (Leader Completeness).
		if !n.terms.has(m.PrevIndex, m.PrevTerm) {
			n.rejectAppend(m)
			return
		}
	}
	for k := range m.Blocks {
		if !n.mergeBlock(m, m.Blocks[k]) {
			return
		}
	}
	n.clock.observeClusterTime(m.Term, m.Time) // The log may have had no entry of this leader before.
	verified := max(m.Next-1, n.commit)
	// Commit only entries that this message has verified, even if the leader's commit index is higher. Later local entries
	// could come from another leader (copycat#265).
	n.commitTo(min(m.Commit, m.Next-1))
	n.queueAck(m, verified)
}

// mergeBlock appends the entries of b that the log does not have yet, and truncates conflicting entries first. It
// returns false if an invariant was broken.
func (n *Node) mergeBlock(m *Message, b Block) bool {
	at := max(b.First(), n.commit+1) // Committed entries need no comparison (Leader Completeness).
	// Skip the entries that the log already has. Only a different term at the same index is a conflict (dissertation 3.5).
	for at < b.Next() && at < n.terms.next {
		term, ok := n.terms.termAt(at)
		if ok && term == b.Term() {
			at = min(n.terms.runEnd(at), b.Next())
			continue
		}
		n.truncate(at)
		break
	}
	if at >= b.Next() || n.fault != nil {
		return n.fault == nil
	}
	if at > n.terms.next {
		n.failInvariant("an append would leave a gap")
		return false
	}
	size := b.Size()
	b = b.Clip(at, b.Next())
	n.appendBlock(b, max(size, 1))
	if b.Kind() == KindMembership {
		n.adoptMembership(m, b.First())
	}
	return n.fault == nil
}

func (n *Node) adoptMembership(m *Message, index Index) {
	for _, at := range m.Memberships {
		if at.Index == index {
			n.memberships = append(n.memberships, at)
			n.reportMembershipChange()
			return
		}
	}
	n.failInvariant("a membership entry was not decoded") // Step has already checked that the entry was decoded.
}

// queueAck records that the log matches the leader's up to match. All appends of one turn share one response, which is
// held until the log is durable up to match.
func (n *Node) queueAck(m *Message, match Index) {
	ack := n.pendingAck
	// A match index is valid only for the leader and the term in which it was verified.
	isForSender := ack != nil && ack.To == m.From && ack.ToStore == m.FromStore
	if isForSender && ack.Term == n.hardState.Term {
		ack.Match = max(ack.Match, match)
		ack.Round = max(ack.Round, m.Round)
		return
	}
	n.ackBuffer = Message{Type: MessageAppendResponse, To: m.From, ToStore: m.FromStore, Term: n.hardState.Term, Match: match, Round: m.Round}
	n.pendingAck = &n.ackBuffer
}

func (n *Node) flushAck() {
	if n.pendingAck == nil {
		return
	}
	n.pendingAck.LastIndex = n.terms.last()
	n.sendAfterHardState(*n.pendingAck, n.saves.pendingSeqForIndex(n.pendingAck.Match))
	n.pendingAck = nil
}

// rejectAppend rejects an append, and tells the leader the last index at which the two logs can still match.
func (n *Node) rejectAppend(m *Message) {
	hint, term := n.terms.lastPossibleMatch(m.PrevIndex, m.PrevTerm)
	if hint < n.commit {
		hint = n.commit
		term, _ = n.terms.termAt(hint)
	}
	n.sendAfterHardState(Message{
		Type: MessageAppendResponse, To: m.From, ToStore: m.FromStore, Term: n.hardState.Term, Reject: true, PrevIndex: m.PrevIndex,
		HintIndex: hint, HintTerm: term, LastIndex: n.terms.last(), Round: m.Round,
	}, 0)
}
