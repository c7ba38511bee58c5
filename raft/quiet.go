package raft

import "time"

// An idle group can go quiet (design/server.md#quiet-groups): its leader sends no heartbeats, and its followers run no
// election timers. The server then watches the other servers for all its groups together, and reports what it sees
// through KeepQuiet. Those reports only postpone elections. No vote, commit, read or lease depends on them.

// LinkState is what a server knows about its exchange of beats with another server.
type LinkState uint8

// The values of LinkState.
const (
	LinkNone LinkState = 0 // The peer has sent no beats, perhaps because its version does not support them.
	LinkDown LinkState = 1 // The peer has stopped sending beats.
	LinkUp   LinkState = 2
)

// Sleep tells one follower that its leader has gone quiet.
type Sleep struct {
	// Peer holds the other server's id and store: the follower's in the result of Node.Sleep, and the leader's in the
	// argument of Node.FollowSleep.
	Peer  Member
	Term  Term
	Round Round // the leader's last round
	Index Index // the follower's last entry, which it has executed
	// Full and Priority are from the follower's last heartbeat response.
	Full     bool
	Priority uint8
}

// Contact reports when a peer in a quiet group was last known to be running.
type Contact struct {
	Peer  Member // the other server; only ID and Store are used
	At    time.Duration
	Ended bool // true if the peer may no longer be quiet; no further Contact follows for it
}

// quietState records whether a leader or follower is quiet, and its state when it went quiet.
type quietState struct {
	on    bool
	sleep Sleep // sleep is the state at the time of going quiet. On a leader, only Round is set.
}

// idleState tells a leader when it may go quiet.
type idleState struct {
	workAt time.Duration // workAt is when the leader last had work.
	round  Round         // round is the first heartbeat round after workAt.
	// quorumAt is when a quiet leader last had contact with a quorum, or zero.
	quorumAt time.Duration
	// learnerAt is when a quiet leader must wake to contact a learner that may not know of its own membership yet, or Never.
	learnerAt time.Duration
}

// learnerRetryTimeouts is the number of election timeouts after which a quiet leader contacts an absent new learner
// again.
const learnerRetryTimeouts = 10

// Quiet reports whether the Node is quiet.
func (n *Node) Quiet() bool { return n.quiet.on }

// Wake ends the quiet state. A leader also stays awake for at least one more round. Messages, proposals, reads and
// transfers wake the Node without this call.
func (n *Node) Wake(now time.Duration) {
	if n.beginInput(now) {
		n.wake()
	}
}

func (n *Node) wake() {
	now, l, was := n.clock.now, &n.leadership, n.quiet.on
	n.quiet.on = false
	switch {
	case n.role == RoleLeader:
		l.idle.workAt, l.idle.round = now, l.round+1
		if was {
			l.heartbeatDue, l.nextHeartbeatAt, l.quorumContactAt = true, now, now
			n.forgetConfirmations()
			l.woken = true
		}
	case was:
		n.restartElectionTimer(now)
	}
}

// forgetConfirmations ends the lease, and stops relying on earlier heartbeat rounds. A quiet leader cannot detect that
// its process was paused, so those rounds no longer prove that it is the leader.
func (n *Node) forgetConfirmations() {
	l := &n.leadership
	l.firstRoundAfterPause, l.confirmedAt, l.leaseEnd = l.round+1, 0, 0
	for k := range l.unconfirmedRounds {
		l.unconfirmedRounds[k].leaseStart = 0
	}
}

// wakeForMessage wakes a quiet Node, unless m is a delayed message from a heartbeat round before the Node went quiet, or
// a bootstrap or pre-vote request from a store that is not a member. Such a store may repeat those two for ever.
func (n *Node) wakeForMessage(m *Message) {
	stayQuiet := m.Term == n.hardState.Term && m.Round <= n.quiet.sleep.Round && !m.Reject
	switch m.Type {
	case MessageHeartbeatRequest, MessageAppendRequest:
		stayQuiet = stayQuiet && m.sender() == n.leader
	case MessageHeartbeatResponse, MessageAppendResponse:
		p := n.leadership.progressOf(m.From, m.FromStore)
		stayQuiet = stayQuiet && p != nil && p.asleep
	case MessageBootstrapRequest, MessagePreVoteRequest:
		_, member := n.membership().Find(m.From, m.FromStore)
		stayQuiet = !member
	default:
		stayQuiet = false
	}
	if !stayQuiet {
		n.wake()
	}
}

// IdleAt returns when this leader will have been without work for long enough to go quiet, or Never.
func (n *Node) IdleAt() time.Duration {
	if n.role != RoleLeader || n.quiet.on {
		return Never
	}
	return n.onGrid(n.leadership.idle.workAt + n.config.HeartbeatInterval)
}

// Sleep makes an idle leader quiet, and reports whether it did. Call it after Actions. The server must deliver each
// returned Sleep to its follower, or else pass a Contact with Ended set to KeepQuiet. It must also notify those followers
// when this Node wakes.
func (n *Node) Sleep(now time.Duration, link func(Member) LinkState) (sleeps []Sleep, quiet bool) {
	l := &n.leadership
	if !n.beginInput(now) {
		return nil, false
	}
	isSaving := n.saves.lastIssued > n.saves.lastCompleted
	if now < n.IdleAt() || isSaving || !n.isLeaderSettled() {
		return nil, false
	}
	l.idle.learnerAt = Never
	for _, p := range l.progress {
		state := link(p.member)
		hasAnsweredSinceWork := p.confirmedRound >= l.idle.round
		lacksMembership := p.match < max(1, n.memberships[len(n.memberships)-1].Index)
		p.asleep = state == LinkUp && hasAnsweredSinceWork && n.isMemberSettled(p)
		switch {
		case p.asleep:
		case !n.isAbsent(p, state):
			return nil, false
		case lacksMembership && !n.membership().IsVoter(p.member.ID, p.member.Store):
			// Wake up later to contact this learner, whose log may not list it as a member yet. Any other member makes
			// contact itself when it returns, by asking for pre-votes.
			l.idle.learnerAt = now + learnerRetryTimeouts*n.timeoutMax()
		}
	}
	if !n.isQuorumAsleep() {
		return nil, false
	}
	for _, p := range l.progress {
		if p.asleep {
			sleeps = append(sleeps, Sleep{
				Peer: p.member, Term: n.hardState.Term, Round: l.round, Index: p.match, Full: p.diskFull, Priority: p.priority,
			})
		}
	}
	n.quiet = quietState{on: true, sleep: Sleep{Round: l.round}}
	n.forgetConfirmations()
	return sleeps, true
}

// isLeaderSettled reports whether this leader has nothing to do that needs a message.
func (n *Node) isLeaderSettled() bool {
	l, at := &n.leadership, &n.memberships[len(n.memberships)-1]
	switch {
	case n.commit < n.terms.last() || n.executedIndex() < n.commit || len(l.reads) > 0:
		return false // Entries or reads are still open.
	case at.Membership.Changing() || l.reportedChangeIndex != at.Index || l.repeatChangeReport:
		return false // A membership change is in progress, or its end has not been reported.
	case n.isTransferringLeadership() || n.isStorageHung():
		return false
	}
	owesTransfer := n.diskFull && n.successorWithFreeSpace() != nil
	return !owesTransfer
}

// isMemberSettled reports whether a member has saved and executed everything that it will be sent.
func (n *Node) isMemberSettled(p *progress) bool {
	if p.needsSnapshot() || p.lostLog || p.removalIndex != 0 {
		return false
	}
	if p.applied < p.match {
		return false // This also excludes a member without a usable state, because such a member always reports index 1.
	}
	if p.match == n.terms.last() {
		return true
	}
	return p.match > 0 && n.withholdsEntries(p) // A member with a full disk gets no more entries.
}

// isAbsent reports whether a member is unreachable, so that the leader may go quiet without it. It is false for a member that
// responds but sends no beats, which still needs heartbeats, and for a removed member that must still learn of its removal.
func (n *Node) isAbsent(p *progress, link LinkState) bool {
	switch now := n.clock.now; {
	case link == LinkUp || p.removalIndex != 0:
		return false
	case link == LinkDown:
		return !p.responded || now-p.respondedAt >= n.timeoutMin()
	default:
		return now-max(p.respondedAt, p.addedAt) >= n.timeoutMax()
	}
}

func (n *Node) isQuorumAsleep() bool {
	return n.quorum().isReached(func(m Member) bool {
		if n.isSelf(m) {
			return true
		}
		p := n.leadership.progressOf(m.ID, m.Store)
		return p != nil && p.asleep
	})
}

// FollowSleep makes a follower quiet if it is in the state that its leader assumes, and reports whether it did.
// Otherwise the Node is awake, and the server must tell the leader.
func (n *Node) FollowSleep(now time.Duration, s Sleep) bool {
	if !n.beginInput(now) {
		return false
	}
	if !n.matchesSleep(&s) {
		n.wake()
		return false
	}
	n.quiet = quietState{on: true, sleep: s}
	return true
}

// matchesSleep reports whether this follower is in the state that its leader assumes. A quiet follower sends no
// heartbeat responses, so the leader would never learn of a difference.
func (n *Node) matchesSleep(s *Sleep) bool {
	followsSender := n.role == RoleFollower && n.leader == peer{s.Peer.ID, s.Peer.Store}
	if !followsSender || s.Term != n.hardState.Term {
		return false
	}
	// Compare the priority only if this server can lead, because it reports none otherwise.
	if s.Priority != n.config.Priority && n.canCampaign() {
		return false
	}
	hasAssumedLog := s.Index == n.terms.last() && !n.hardState.Lost
	hasExecutedLog := n.executedIndex() >= s.Index
	return hasAssumedLog && hasExecutedLog && s.Full == n.diskFull
}

// KeepQuiet tells a quiet Node the time and its latest contacts with peers. Call it first in each turn of a quiet Node.
// clusterTime is the leader's cluster time when it went quiet, plus the time for which the leader's server is known to
// have run since. A follower wakes if Contact.Ended is set.
//
// The contacts are hints, but clusterTime must never be too high: it goes into the log, and would end sessions and locks early.
func (n *Node) KeepQuiet(now time.Duration, clusterTime int64, contacts []Contact) {
	c := &n.clock
	if n.fault != nil || !n.quiet.on {
		return
	}
	c.now, c.expectedWakeAt = max(c.now, now), 0 // Skip pause detection: clusterTime already excludes any pause.
	c.observeClusterTime(n.hardState.Term, clusterTime)
	if n.role == RoleLeader {
		c.startClusterTime(c.now)
		n.recordContacts(contacts)
		return
	}
	for _, contact := range contacts {
		e := &n.election
		e.leaderConfirmed, e.leaderConfirmedAt = true, max(e.leaderConfirmedAt, contact.At)
		e.leaderMessageAt = max(e.leaderMessageAt, contact.At)
		if contact.Ended {
			n.quiet.on = false
			n.restartElectionTimer(contact.At)
		}
	}
}

func (n *Node) recordContacts(contacts []Contact) {
	l := &n.leadership
	for _, contact := range contacts {
		if p := l.progressOf(contact.Peer.ID, contact.Peer.Store); p != nil {
			p.answeredAt = max(p.answeredAt, contact.At)
			p.respondedAt, p.asleep = max(p.respondedAt, contact.At), !contact.Ended
		}
	}
	l.idle.quorumAt = time.Duration(n.quorum().majorityValue(func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(n.clock.now)
		}
		if p := l.progressOf(m.ID, m.Store); p != nil && p.asleep {
			return uint64(p.respondedAt)
		}
		return 0
	}))
}

// hadQuietQuorum reports whether this leader was quiet, and in contact with a quorum, within an election timeout.
func (n *Node) hadQuietQuorum(now time.Duration) bool {
	at := n.leadership.idle.quorumAt
	return at != 0 && now-at < n.timeoutMin()
}

// Restless reports whether a quiet Node needs to wake for background work. The server must call Wake soon, but may delay
// the call so that its groups do not all wake together.
func (n *Node) Restless() bool {
	switch l := &n.leadership; {
	case !n.quiet.on:
		return false
	case n.role != RoleLeader:
		return !n.matchesSleep(&n.quiet.sleep)
	case !n.isLeaderSettled() || !n.isQuorumAsleep() || n.clock.now >= min(l.idle.learnerAt, n.priorityTransferAt()):
		return true
	}
	for _, p := range n.leadership.progress {
		if p.asleep && !n.isMemberSettled(p) {
			return true
		}
	}
	return false
}

// priorityTransferAt returns when a quiet leader must wake to transfer leadership to a preferred server, or Never.
func (n *Node) priorityTransferAt() time.Duration {
	for _, p := range n.leadership.progress {
		isPreferred := p.priority > n.config.Priority && !p.diskFull
		if p.asleep && isPreferred && n.isEligibleSuccessor(p) {
			return n.leadership.nextPriorityTransferAt
		}
	}
	return Never
}

// quietDeadline returns the time at which the next timer of a quiet Node expires.
func (n *Node) quietDeadline() time.Duration {
	if n.role != RoleLeader {
		return n.forwardDeadline()
	}
	now, at := n.clock.now, n.expiryDeadline()
	consider := func(due time.Duration) {
		if due > now {
			at = min(at, due)
		}
	}
	consider(n.leadership.idle.learnerAt)
	consider(n.priorityTransferAt())
	for _, p := range n.leadership.progress {
		consider(p.declinesUntil)
		if !p.asleep && p.responded { // Wake up when the member becomes unreachable, to update the status.
			consider(p.respondedAt + n.silenceTimeout(p) + 1)
		}
	}
	return at
}
