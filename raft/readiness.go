package raft

import "time"

// A leader can serve clients only after its state machine has caught up, and a restarted server may have the whole log
// long before it has executed it. Leadership therefore goes to a server that is ready: one that has executed everything
// that was committed an election timeout ago. Readiness is measured in time, because a count of entries or bytes says
// little. Under steady load, a follower can be thousands of entries behind and still be ready. A restarted follower is
// not ready until it has caught up.
//
// Readiness only ranks successors and delays a campaign once. It never causes a vote or pre-vote to be rejected,
// because the only server with the complete log may be one that is not ready.

// applyProgress tracks the progress of this server's state machine, to detect when it hangs.
type applyProgress struct {
	executedThrough Index // executedThrough is the last executed entry.
	// batchEnd is the last entry of the current batch. The state machine is idle unless batchEnd is above
	// executedThrough.
	batchEnd Index
	// progressedAt is when executedThrough last changed, or when an idle state machine received work.
	progressedAt time.Duration
	// pauseGraceUsed is true if progressedAt was reset because the process had been paused, and there has been no progress since.
	pauseGraceUsed bool
}

// Executing reports the state machine's progress to the Node. The first index is the last executed entry. The second is
// the last entry of the oldest unfinished batch; if the state machine is idle, it must not exceed the first. If Executing
// is never called, the Node relies on Applied alone.
func (n *Node) Executing(now time.Duration, through, until Index) {
	if !n.beginInput(now) {
		return
	}
	e := &n.execution
	if through != e.executedThrough || e.batchEnd <= e.executedThrough {
		e.progressedAt, e.pauseGraceUsed = n.clock.now, false
	}
	e.executedThrough, e.batchEnd = through, until
	if n.clock.expectedWakeAt != 0 {
		n.clock.expectedWakeAt = n.Deadline() // Update the wake-up time, which Actions may already have computed.
	}
}

// Hang describes a state machine that makes no progress.
type Hang struct {
	// Next is the first entry that has not been executed, or zero if the state machine does not hang.
	Next Index
	// Until is the last entry of the stuck batch. A server that has applied it is past the stuck command.
	Until Index
	Since time.Duration // Since is when the state machine last made progress.
}

// Hung reports a state machine that has work but has executed nothing for longer than an election timeout. A pause of
// the whole process does not count.
func (n *Node) Hung() (h Hang, hangs bool) {
	e := &n.execution
	if e.batchEnd <= e.executedThrough || n.clock.now-e.progressedAt < n.hangTimeout() {
		return h, false
	}
	return Hang{Next: e.executedThrough + 1, Until: e.batchEnd, Since: e.progressedAt}, true
}

// hangDeadline returns the time at which the state machine will count as hung unless it makes progress.
func (n *Node) hangDeadline() time.Duration {
	e := &n.execution
	if e.batchEnd <= e.executedThrough || n.clock.now-e.progressedAt >= n.hangTimeout() {
		return Never
	}
	return e.progressedAt + n.hangTimeout()
}

// executedIndex returns the last entry that the state machine has executed. It returns zero while the state machine is
// being restored, needs a snapshot or is quarantined, and on a witness.
func (n *Node) executedIndex() Index {
	if n.election.restoring || n.election.needSnapshot || n.election.quarantined || n.config.Witness {
		return 0
	}
	return max(n.applied, n.execution.executedThrough)
}

// reportedExecutedIndex returns the executed index for a heartbeat or its response. The result is at least 1, because
// zero means that the sender's version does not report the index.
func (n *Node) reportedExecutedIndex() Index { return max(1, n.executedIndex()) }

// commitSamples remembers what the commit index was about an election timeout ago.
type commitSamples struct {
	older   Index // older is the commit index from one to two election timeouts ago.
	newer   Index
	newerAt time.Duration
}

// sampleCommit takes a new sample of the commit index if one is due. A leader calls it in every turn.
func (n *Node) sampleCommit() {
	m := &n.leadership.commitSamples
	if now := n.clock.now; now-m.newerAt >= n.timeoutMin() {
		m.older, m.newer, m.newerAt = m.newer, n.commit, now
	}
}

// isReadyToLead reports whether a member's state machine has executed everything that was committed an election timeout
// ago. A member whose version does not report its executed index counts as ready.
func (n *Node) isReadyToLead(p *progress) bool {
	return p.applied == 0 || p.applied >= n.leadership.commitSamples.older
}

// Successor returns the server that TransferLeadership would choose now for the same argument, or zero if no server can
// take over. ready reports whether that server's state machine is close enough to the commit index to serve clients at
// once.
func (n *Node) Successor(to ServerID) (id ServerID, ready bool) {
	if n.role != RoleLeader {
		return 0, false
	}
	p := n.bestSuccessor(nil)
	if to != 0 {
		if p = n.findSuccessor(to); p != nil && !n.isReachable(p.member) {
			p = nil
		}
	}
	if p == nil {
		return 0, false
	}
	return p.member.ID, n.isReadyToLead(p)
}

// CanServe reports whether this leader can serve clients: its state machine is not hung, and has executed all entries
// from earlier terms.
func (n *Node) CanServe() bool {
	_, hangs := n.Hung()
	if n.role != RoleLeader || hangs {
		return false
	}
	return n.ownTermCommitted() && n.executedIndex() >= n.leadership.noopIndex
}

// ExcuseApplyLag tells a leader that its state machine is in a call that a successor would have to repeat. A machine that
// hangs or is behind then causes no transfer for an election timeout, which leaves it time to catch up after the call.
// Call it in each turn while the call lasts.
func (n *Node) ExcuseApplyLag(now time.Duration) {
	if !n.beginInput(now) {
		return
	}
	if n.role == RoleLeader {
		n.leadership.applyLagExcusedUntil = n.clock.now + n.hangTimeout()
	}
}

// transferIfApplyLags starts a transfer if this leader's state machine cannot serve clients but another server's can.
// If the state machine hangs, the successor must be past the stuck batch. If it is still executing entries from earlier
// terms, the successor must have executed them all. Servers that do not report their executed index are not considered.
//
// Without such a successor this server stays leader. The same entry may hang on every server, and leadership would then
// rotate forever.
func (n *Node) transferIfApplyLags() {
	now, l := n.clock.now, &n.leadership
	hang, hangs := n.Hung()
	past, reason := hang.Until, "its state machine hangs"
	switch {
	case now < l.nextApplyLagTransferAt || !n.ownTermCommitted():
		return
	case n.election.quarantined:
		// Require a successor that has executed more than entry 1. This excludes other quarantined servers, which always
		// report index 1.
		past, reason = max(l.noopIndex, min(n.commit, 2)), "it is quarantined"
	case n.isStateless():
		past, reason = l.noopIndex, "its state machine has no state"
	case n.config.Witness:
		past, reason = l.noopIndex, "it is a witness"
	case now < l.applyLagExcusedUntil:
		return
	case hangs:
	case n.executedIndex() >= l.noopIndex || now-l.electedAt < n.applyLagTimeout():
		return
	default:
		past, reason = l.noopIndex, "its state machine is behind"
	}
	if n.bestSuccessorPast(nil, past) == nil {
		return
	}
	if !hangs {
		n.transferBackoff.transferred, n.transferBackoff.transferredAt = true, now
	}
	n.beginTransfer(transfer{executedMin: past, reason: reason})
}

// applyLagTimeout returns how long a new leader may take to execute its own first entry before it looks for a
// successor. If leadership keeps returning to this server, the timeout grows like the delay of priority transfers.
func (n *Node) applyLagTimeout() time.Duration {
	if n.transferBackoff.failures > 0 {
		return n.priorityTransferDelay()
	}
	return n.timeoutMin()
}

// delayCampaignIfBehind postpones a campaign by one election timeout if the state machine has a large backlog, and
// reports whether it did. The backlog is large if it exceeds what the state machine executed during the last timeout. A
// server postpones its campaign only once after each loss of a leader.
func (n *Node) delayCampaignIfBehind(now time.Duration) bool {
	e := &n.election
	executed, known := n.executedIndex(), max(n.commit, e.leaderCommit)
	done := executed - min(executed, e.executedAtTimerStart)
	isOnlyVoter := len(n.membership().Voters) == 1
	hasLargeBacklog := known > executed+done
	if e.campaignDelayed || isOnlyVoter || !hasLargeBacklog {
		return false
	}
	n.restartElectionTimer(now)
	e.campaignDelayed = true
	n.trace(Trace{Kind: TraceDelayed, Index: executed})
	return true
}
