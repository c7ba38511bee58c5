package raft

import (
	"errors"
	"slices"
	"time"
)

// Leadership transfers return these errors.
var (
	// ErrTransferOpen: another transfer is under way; it ends within an election timeout.
	ErrTransferOpen = errors.New("raft: a leadership transfer is in progress")
	// ErrTransferTarget: the chosen server cannot take over, or no server can.
	ErrTransferTarget = errors.New("raft: the server cannot become leader")
	// ErrTransferTimeout: the successor did not take over within an election timeout. This server is still the leader.
	ErrTransferTimeout = errors.New("raft: the successor did not take over in time")
	// ErrTransferUnknown: this server is no longer the leader, and the new leader is not known. No quorum answered, or
	// this server stepped down.
	ErrTransferUnknown = errors.New("raft: leadership ended, and the new leader is not known")
	// ErrTransferring: the leader is transferring leadership and accepts no proposals. Ask again after
	// Actions.TransferEnded, or when this server is no longer the leader.
	ErrTransferring = errors.New("raft: the leader is transferring leadership")
)

// TransferEnded is the result of a leadership transfer.
type TransferEnded struct {
	To ServerID // To is the last server that was asked to take over, or zero.
	// Err is nil if a later term has begun, which counts as success. After ErrTransferTimeout or ErrTransferTarget (no
	// reachable server can take over), this server is still the leader. After ErrTransferUnknown it is not.
	Err error
}

// transfer is a leadership transfer in progress (dissertation 3.10). It never outlasts the leader's term.
type transfer struct {
	target       peer  // target is the successor, or zero if the leader has yet to choose one.
	targetFixed  bool  // targetFixed is true if no other server may be tried.
	requested    bool  // requested is true if a caller of TransferLeadership waits for the result.
	mustStepDown bool  // mustStepDown is true if this server steps down even if the transfer fails.
	executedMin  Index // executedMin is an entry that the successor must have executed, or zero.
	reason       string

	startedAt    time.Duration
	timeout      time.Duration // timeout is how long the transfer may take.
	nextTargetAt time.Duration // nextTargetAt is when the leader gives up on target and tries another server.
	sentAt       time.Duration // sentAt is when the last TransferRequest was sent.
	requestSent  bool
	triedTargets []peer
}

// TransferLeadership transfers leadership to a voter. If to is zero, the leader chooses the server with the highest
// priority among those that answered recently and whose logs are as long as its own. Servers with a full disk come
// last.
//
// Nothing is appended until the transfer has ended (Actions.TransferEnded), so that the successor can catch up. A
// transfer to a chosen server continues until its timeout. If to is zero, it ends as soon as no reachable server can
// take over.
//
// If an error is returned, nothing was begun: ErrNotLeader, ErrTransferOpen, ErrTransferTarget or ErrFault.
// ErrTransferTarget also matches ErrChangeEarly if this leader is so new that the successor may still answer; retry soon.
func (n *Node) TransferLeadership(now time.Duration, to ServerID) error {
	switch {
	case !n.beginInput(now):
		return ErrFault
	case n.role != RoleLeader:
		return ErrNotLeader
	case n.leadership.transfer != nil && n.leadership.transfer.requested:
		return ErrTransferOpen
	// Refuse if the leader must step down because of its disk. Repeated requests for a transfer that fails would
	// otherwise keep it from stepping down.
	case n.isStorageHung() && n.bestSuccessor(nil) != nil:
		return withReason(ErrTransferOpen, "the leader's disk does not respond, so another server takes over")
	}
	t := transfer{requested: true, reason: "requested"}
	if to != 0 {
		p := n.findSuccessor(to)
		switch {
		case to == n.config.ID:
			return withReason(ErrTransferTarget, "server %d is already leader", to)
		case slices.ContainsFunc(n.leadership.progress, func(p *progress) bool { return p.member.ID == to && p.witness }):
			return withReason(ErrTransferTarget, "server %d is a witness", to)
		case p == nil:
			return withReason(ErrTransferTarget, "server %d is not a voter", to)
		case !n.isReachable(p.member):
			return n.unreachableSuccessorError(to)
		}
		t.target, t.targetFixed = peer{p.member.ID, p.member.Store}, true
	} else if n.bestSuccessor(nil) == nil {
		return n.unreachableSuccessorError(0)
	}
	if n.leadership.transfer != nil { // A requested transfer replaces an automatic one.
		t.mustStepDown = n.leadership.transfer.mustStepDown
		n.leadership.transfer = nil
	}
	n.beginTransfer(t)
	return nil
}

// unreachableSuccessorError explains that the chosen voter does not answer or, if to is zero, that no voter does.
func (n *Node) unreachableSuccessorError(to ServerID) error {
	for _, p := range n.leadership.progress {
		isAskedFor := to == 0 || p.member.ID == to
		mayStillAnswer := !p.responded && n.wasJustElected()
		if isAskedFor && n.isEligibleSuccessor(p) && mayStillAnswer {
			return withReason(ErrTransferTarget, "server %d has not answered yet (%w)", p.member.ID, ErrChangeEarly)
		}
	}
	if to == 0 {
		return withReason(ErrTransferTarget, "no other voter is reachable")
	}
	return withReason(ErrTransferTarget, "server %d is unreachable", to)
}

// StepDown ends this server's leadership at once, without a successor. The server starts no election for at least two election
// timeouts, so that other servers campaign first. If an error is returned, nothing was done: ErrNotLeader or ErrFault.
func (n *Node) StepDown(now time.Duration) error {
	switch {
	case !n.beginInput(now):
		return ErrFault
	case n.role != RoleLeader:
		return ErrNotLeader
	}
	n.stepDownAndDelayCampaign("requested")
	return nil
}

// stepDownAndDelayCampaign steps down without a successor, and extends the election timer so that other servers
// campaign first.
func (n *Node) stepDownAndDelayCampaign(reason string) {
	now := n.clock.now
	n.stepDown(now, reason)
	n.election.timeoutAt = max(n.election.timeoutAt, now+2*n.timeoutMax())
}

// findSuccessor returns the progress of the voter with this id, or nil. Witnesses, and outgoing voters of a joint
// membership, are not eligible.
func (n *Node) findSuccessor(id ServerID) *progress {
	for _, p := range n.leadership.progress {
		if p.member.ID == id && n.isEligibleSuccessor(p) {
			return p
		}
	}
	return nil
}

func (n *Node) isEligibleSuccessor(p *progress) bool {
	if p.witness {
		return false
	}
	for _, v := range n.membership().Voters {
		if v.sameIdentity(p.member) {
			return true
		}
	}
	return false
}

// bestSuccessor returns the best connected voter that is not in tried, or nil. It prefers the highest priority among
// voters that are ready and have all committed entries. Otherwise it chooses the voter that is closest to that state.
func (n *Node) bestSuccessor(tried []peer) *progress { return n.bestSuccessorPast(tried, 0) }

// bestSuccessorPast is like bestSuccessor, but considers only voters that have executed the log up to the given index. An
// index of zero excludes no voter.
func (n *Node) bestSuccessorPast(tried []peer, past Index) *progress {
	var best, all *progress
	for _, p := range n.leadership.progress {
		if !n.isEligibleSuccessor(p) || !n.isConnected(p) || p.applied < past {
			continue
		}
		if all == nil || n.isBetterSuccessor(p, all) {
			all = p
		}
		if containsMember(tried, p.member) {
			continue
		}
		if best == nil || n.isBetterSuccessor(p, best) {
			best = p
		}
	}
	if best != nil && !n.isReadyToLead(best) && n.isReadyToLead(all) {
		return nil // Let the caller retry a server that can serve clients, rather than try one that lags.
	}
	return best
}

// isConnected reports whether a member is reachable and has responded since its connection last failed. This excludes a
// server that has just stopped.
func (n *Node) isConnected(p *progress) bool { return n.isReachable(p.member) && !p.disconnected }

// isBetterSuccessor reports whether a is preferred to b. The first criterion in which they differ decides.
func (n *Node) isBetterSuccessor(a, b *progress) bool {
	hasAllCommitted := func(p *progress) bool { return p.match >= n.commit }
	switch {
	case n.isReadyToLead(a) != n.isReadyToLead(b):
		return n.isReadyToLead(a)
	case hasAllCommitted(a) != hasAllCommitted(b):
		return hasAllCommitted(a)
	case hasAllCommitted(a) && a.diskFull != b.diskFull:
		return b.diskFull
	case !n.isReadyToLead(a) && a.applied != b.applied:
		return a.applied > b.applied
	case hasAllCommitted(a) && a.priority != b.priority:
		return a.priority > b.priority
	case a.match == b.match:
		return n.rank(a.member.ID) > n.rank(b.member.ID)
	}
	return a.match > b.match
}

func containsMember(list []peer, m Member) bool {
	for _, p := range list {
		if m.hasIdentity(p.id, p.store) {
			return true
		}
	}
	return false
}

func (n *Node) beginTransfer(t transfer) {
	n.wake()
	t.startedAt, t.timeout = n.clock.now, n.timeoutMax()
	if p := n.leadership.progressOf(t.target.id, t.target.store); p != nil {
		t.timeout = n.memberTimeoutMax(p)
	}
	n.leadership.transfer = &t
	// Disable leases: voters will vote for the successor even during a lease, so confirmed rounds no longer guarantee leadership.
	// The TransferRequest may be delayed, so leases stay disabled for the rest of the term (dissertation 6.4.1).
	n.leadership.leaseDisabled = true
	n.trace(Trace{Kind: TraceTransfer, Server: t.target.id, Reason: t.reason})
}

// advanceTransfer takes the next step of a leadership transfer. Its messages never wait for a save, so it also works if
// the disk hangs.
func (n *Node) advanceTransfer() {
	now, t := n.clock.now, n.leadership.transfer
	switch {
	case t == nil:
		return
	case now-t.startedAt >= t.timeout:
		n.failTransfer(ErrTransferTimeout)
		return
	}
	p := n.leadership.progressOf(t.target.id, t.target.store)
	switch {
	case t.targetFixed && p == nil:
		n.failTransfer(ErrTransferTarget)
		return
	case t.targetFixed: // No other server may be tried.
	case p == nil || now >= t.nextTargetAt || !n.isConnected(p):
		// No successor is chosen yet, or it has had its time, or it is gone. Try the next one, or else start over.
		if p = n.bestSuccessorPast(t.triedTargets, t.executedMin); p == nil {
			t.triedTargets = t.triedTargets[:0]
			if p = n.bestSuccessorPast(nil, t.executedMin); p == nil {
				if t.requested || !t.mustStepDown {
					n.failTransfer(ErrTransferTarget) // TransferLeadership would return the same error now.
				}
				// A leader that must step down keeps waiting until the timeout, because a successor may still become
				// reachable.
				return
			}
		}
		t.target, t.requestSent, t.nextTargetAt = peer{p.member.ID, p.member.Store}, false, now+n.transferAttemptTime(p)
		t.triedTargets = append(t.triedTargets, t.target)
		t.timeout = max(t.timeout, n.memberTimeoutMax(p))
	}
	if p.match < n.terms.last() {
		return // Without the whole log, the successor could lose its election (dissertation 3.10).
	}
	if t.requestSent && now-t.sentAt < n.config.HeartbeatInterval {
		return // The request is repeated once in each heartbeat interval, in case it was lost.
	}
	// Wait for the last entry to be committed: if the term ends first, the entry's caller never learns the outcome. Wait
	// only briefly, because servers that are too far behind to commit can still elect the successor.
	if n.commit < n.terms.last() && now-t.startedAt < max(n.config.HeartbeatInterval, n.announce(n.delays.needed)/2) {
		return
	}
	if t.sentAt == 0 { // An entry that this leader appended before the successor's election arrives would make that election fail.
		t.timeout = max(t.timeout, now-t.startedAt+p.neededTimeout())
	}
	t.requestSent, t.sentAt = true, now
	// The successor has no pre-vote that would measure its link and this server's disk, so the request carries a timeout.
	m := Message{
		Type: MessageTransferRequest, To: t.target.id, ToStore: t.target.store, Term: n.hardState.Term,
		LastIndex: n.terms.last(), LastTerm: n.terms.lastTerm(),
	}
	m.setNeededTimeout(n.announce(n.memberTimeoutMin(p)))
	n.queueMessage(m, 0)
}

// transferAttemptTime returns how long the leader waits for a successor of its own choice before it tries another. A
// transfer takes about as long as a whole election timeout that was raised to fit the measured delays.
func (n *Node) transferAttemptTime(p *progress) time.Duration {
	return max(n.config.ElectionTimeoutMin/2, p.neededTimeout())
}

// failTransfer ends a transfer in which no successor took over.
func (n *Node) failTransfer(why error) {
	t := n.leadership.transfer
	n.leadership.transfer = nil
	n.updateTransferBackoff()
	n.leadership.nextPriorityTransferAt, n.leadership.nextApplyLagTransferAt = n.clock.now+n.priorityTransferDelay(), n.clock.now+2*n.timeoutMax()
	n.trace(Trace{Kind: TraceTransferEnded, Server: t.target.id, Reason: "the successor did not take over"})
	if t.mustStepDown {
		n.reportTransferEnd(t, ErrTransferUnknown)
		n.stepDownAndDelayCampaign(t.reason)
		return
	}
	n.reportTransferEnd(t, why)
}

// reportTransferEnd sets Actions.TransferEnded, so that the server can retry the proposals that it held back.
func (n *Node) reportTransferEnd(t *transfer, err error) {
	n.pendingActions().TransferEnded = &TransferEnded{To: t.target.id, Err: err}
}

// isTransferringLeadership reports whether this leader is about to give up leadership. It must not append entries then.
func (n *Node) isTransferringLeadership() bool { return n.leadership.transfer != nil || n.isLeaving() }

// A leader waits transferDelayTimeouts election timeouts before it transfers to a server with a higher priority, both
// after its election and after a failed transfer. This keeps leadership from rotating. The delay doubles each time
// leadership returns within twice the delay, at most transferBackoffMax times. Leadership returns like this if the
// preferred server cannot reach the other voters.
const (
	transferDelayTimeouts = 5
	transferBackoffMax    = 4
)

// transferBackoff tracks, across terms, whether leadership soon returned to this server after its automatic transfers.
type transferBackoff struct {
	transferred   bool // transferred is true if this server's last leadership ended with an automatic transfer.
	transferredAt time.Duration
	failures      int // failures counts the consecutive transfers after which leadership soon returned.
}

// priorityTransferDelay returns how long this leader waits before it transfers to a server with a higher priority.
func (n *Node) priorityTransferDelay() time.Duration {
	return transferDelayTimeouts * n.timeoutMax() << n.transferBackoff.failures
}

// updateTransferBackoff is called when this server becomes leader or stays leader after a failed transfer. It increases
// the backoff if the last automatic transfer was recent, and resets it otherwise.
func (n *Node) updateTransferBackoff() {
	p := &n.transferBackoff
	switch {
	case !p.transferred:
	case n.clock.now-p.transferredAt < 2*n.priorityTransferDelay():
		p.failures = min(p.failures+1, transferBackoffMax)
	default:
		p.failures = 0
	}
	p.transferred = false
}

// maybeStartTransfer starts an automatic transfer if the leader's disk is hung or full, if its state machine lags, or if
// a voter with a higher priority has caught up. This server stays leader if no other voter is reachable, because stepping
// down would only cause an outage.
func (n *Node) maybeStartTransfer() {
	if n.leadership.transfer != nil || n.isOnlyMember() {
		return
	}
	if n.isStorageHung() && n.bestSuccessor(nil) != nil {
		n.beginTransfer(transfer{mustStepDown: true, reason: "the leader's disk does not respond"})
		return
	}
	n.transferIfDiskFull()
	if n.leadership.transfer != nil {
		return
	}
	n.transferIfApplyLags()
	if n.leadership.transfer != nil {
		return
	}
	n.transferByPriority()
}

// isMembershipSettled reports whether this leader has committed an entry, and no membership change is under way.
func (n *Node) isMembershipSettled() bool {
	at := &n.memberships[len(n.memberships)-1]
	return !at.Membership.Changing() && at.Index <= n.commit && n.ownTermCommitted()
}

// canTakeOver reports whether a member could lead and serve clients at once.
func (n *Node) canTakeOver(p *progress) bool {
	if p.diskFull || !n.isEligibleSuccessor(p) {
		return false
	}
	receivesEntries := n.isReachable(p.member) && p.reportedState() == ProgressStream
	return receivesEntries && n.isReadyToLead(p)
}

// transferByPriority starts a transfer to the voter with the highest priority among those that would lead well.
func (n *Node) transferByPriority() {
	now := n.clock.now
	// The timeout may have fallen since the delay was chosen, for example after an election during a disk stall.
	n.leadership.nextPriorityTransferAt = min(n.leadership.nextPriorityTransferAt, now+n.priorityTransferDelay())
	if now < n.leadership.nextPriorityTransferAt || !n.isMembershipSettled() {
		return
	}
	best := (*progress)(nil)
	awaited, unfit := false, false
	for _, p := range n.leadership.progress {
		switch {
		case p.priority <= n.config.Priority || !n.canTakeOver(p):
		case !n.hasFreshRoundTrip(p):
			awaited = true
		case n.isDistant(p) || n.declines(p):
			unfit = true
		case p.match < n.commit:
			awaited = true
		case best == nil || p.priority > best.priority:
			best = p
		}
	}
	if unfit && !awaited { // Let an idle group go quiet until the next attempt.
		n.leadership.nextPriorityTransferAt = now + n.priorityTransferDelay()
	}
	if best != nil {
		n.transferBackoff.transferred, n.transferBackoff.transferredAt = true, now
		n.beginTransfer(transfer{target: peer{best.member.ID, best.member.Store}, targetFixed: true, reason: "the successor has a higher priority"})
	}
}

// handleTransferRequest starts an election immediately at the leader's request (dissertation 3.10). It skips the
// pre-vote, and voters grant its requests even though they have a leader. The request is ignored if its term has ended,
// or if this server lacks the leader's last entry.
func (n *Node) handleTransferRequest(now time.Duration, m *Message) {
	// A delayed request of an earlier term would depose a leader that has not asked for it, and may hold a lease.
	isFromCurrentLeader := m.Term == n.hardState.Term && m.sender() == n.leader
	// With a shorter log, this server could end the leader's term and then lose the election.
	hasLeadersLog := n.terms.has(m.LastIndex, m.LastTerm)
	if !isFromCurrentLeader || !hasLeadersLog || !n.canCampaign() {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Reason: "a leadership transfer that has ended, or that this server cannot accept"})
		return
	}
	n.learnTimeout(m.From, max(m.neededTimeout(), n.delays.needed), n.delays.network)
	n.startElection(now, true)
}

// isStorageHung reports whether saves are pending and none has completed for an election timeout, or whether another
// group's write is stuck.
func (n *Node) isStorageHung() bool {
	s := &n.saves
	if s.othersHung {
		return true
	}
	isSaving := s.lastIssued > s.lastCompleted
	return isSaving && n.clock.now-max(s.progressedAt, s.othersProgressedAt) >= n.timeoutMax()
}
