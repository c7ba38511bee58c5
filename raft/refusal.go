package raft

import "time"

// handleRefusal processes a peer's notice that it ignores this server's messages. Most refusals are cleared when the
// peer sends a normal message again, but a lost log is permanent. Only the leader that received the acknowledgements
// can detect the loss, and later leaders cannot. So this server saves the fact, and never counts toward a quorum again.
func (n *Node) handleRefusal(now time.Duration, m *Message) {
	if m.Refusal == RefusalLostBootstrap && !n.bootstrap.record.IsZero() {
		// Ignore the refusal: it answers a request from before this server saved its bootstrap record, complete or not.
		// The status would otherwise report lost data until that peer's next message.
		return
	}
	if m.Refusal == RefusalRemoved {
		n.handleRemovalNotice(m)
		return
	}
	n.refusal = Refused{By: m.From, Reason: m.Refusal}
	n.trace(Trace{Kind: TraceRefusedByPeer, Server: m.From, Refusal: m.Refusal})
	_, ok := n.membership().Find(m.From, m.FromStore)
	if m.Refusal == RefusalNotBootstrapped && ok && n.role == RoleLeader {
		// Send the bootstrap record. The peer is joining and knows no initial members, so it accepts the record from
		// any server of its cluster.
		n.queueMessage(Message{Type: MessageBootstrapResponse, To: m.From, ToStore: m.FromStore, Birth: n.bootstrap.record}, n.saves.pendingSeq(n.saves.bootstrapSeq))
	}
	ok = ok || n.leader == m.sender() // Also accept the current leader, because the entry that added it may be lost.
	if m.Refusal != RefusalLostLog || !ok || n.hardState.Lost {
		return
	}
	h := n.hardState
	h.Lost = true
	n.setHardState(h)
	n.pendingAck = nil
	if n.role != RoleFollower {
		n.stepDown(now, "its log was lost")
	}
}

// refusalStatus returns the refusal that Status reports. A lost log is also reported after a restart, although the
// server no longer knows which peer detected it.
func (n *Node) refusalStatus() Refused {
	switch {
	// A lost log takes precedence, because an outdated log may wrongly show that this server is not a member.
	case n.hardState.Lost && !n.hasRemovalNotice():
		if n.refusal.Reason == RefusalLostLog {
			return n.refusal
		}
		return Refused{By: n.config.ID, Reason: RefusalLostLog}
	case n.refusal.Reason.yieldsToRemoval() && n.knowsOwnRemoval():
		return Refused{By: n.config.ID, Reason: RefusalRemoved}
	}
	return n.refusal
}

// knowsOwnRemoval reports whether a peer's notice or this server's own log shows that the server was removed.
func (n *Node) knowsOwnRemoval() bool {
	if n.hasRemovalNotice() {
		return true
	}
	return n.isRemovedByOwnLog() && !n.isJoining() // The log of a joining server does not list it either.
}

// yieldsToRemoval reports whether Status should report a removal instead of r. For example, lost entries no longer
// matter once the server has been removed.
func (r Refusal) yieldsToRemoval() bool {
	return r == RefusalNone || r == RefusalNotBootstrapped || r == RefusalLostLog
}

// yieldsToLeader reports whether a leader's heartbeat makes r obsolete.
func (r Refusal) yieldsToLeader() bool {
	return r == RefusalUnrecognizedStore || r == RefusalNotBootstrapped
}

// isJoining reports whether this server is being added to the group. Either it has only a bootstrap record that does
// not list it, or it is receiving the log and has not reached the entry that adds it.
func (n *Node) isJoining() bool {
	hasOnlyInitialMembership := n.memberships[len(n.memberships)-1].Index == 0
	if hasOnlyInitialMembership && !n.wasMember {
		return true
	}
	return n.isCatchingUpToJoin()
}

// isCatchingUpToJoin reports whether a leader is replicating to this server although the server has not been a member
// in this process run. The leader must have sent a message within the election timeout, because a single delayed
// message from an old leader can arrive even after a restart.
func (n *Node) isCatchingUpToJoin() bool {
	if n.wasMember {
		return false
	}
	hasRecentLeader := n.leader != (peer{}) && n.clock.now < n.election.timerEnd()
	return hasRecentLeader && n.isRemovedByOwnLog()
}

// isRemovedByOwnLog reports whether the latest membership in this server's log is committed and does not include the
// server.
func (n *Node) isRemovedByOwnLog() bool {
	at := n.memberships[len(n.memberships)-1]
	_, ok := at.Membership.Find(n.config.ID, n.config.Store)
	return n.bootstrapped && !ok && at.Index <= n.commit
}
