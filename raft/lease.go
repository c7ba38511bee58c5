package raft

import "time"

// A leader with a lease answers reads without a heartbeat round (dissertation 6.4.1). Each heartbeat reports the latest
// confirmed round. A voter that sees a newly confirmed round promises not to vote for another server, or for itself, for
// ElectionTimeoutMin, measured on its own clock (electionState.promisedAt). No other server can be elected until the
// shortest of a quorum's promises ends, so until then the leader's commit index is the latest one. The leader measures
// that time on its own clock, and shortens it by the maximum clock drift.
//
// Leases are off unless Config.ClockDriftPPM is set, and only voters that also set it count. A pause ends the lease. A
// leadership transfer disables leases for the rest of the term, because voters grant the successor's requests despite
// their promises.

// Lease returns the index that a read must wait for, if this server is leader and holds a valid lease at the given time.
// Read that time from the clock after the read request has arrived.
func (n *Node) Lease(now time.Duration) (Index, bool) {
	if !n.beginInput(now) {
		return 0, false
	}
	if n.role == RoleLeader {
		n.wake()
	}
	return n.currentLease()
}

func (n *Node) currentLease() (Index, bool) {
	l := &n.leadership
	switch {
	case n.config.ClockDriftPPM == 0 || n.role != RoleLeader:
		return 0, false
	case l.leaseDisabled:
		return 0, false // A transfer has begun in this term, and voters elect its successor despite their promises.
	case !n.ownTermCommitted():
		return 0, false // The commit index may still be behind writes that an earlier leader has acknowledged.
	}
	// Another leader may have been elected while this process was paused.
	isConfirmedSincePause := l.confirmedRound >= l.firstRoundAfterPause
	return n.commit, n.clock.now < l.leaseEnd && isConfirmedSincePause
}

// extendLease extends the lease after a quorum has confirmed the given heartbeat round. The lease is measured from basis,
// the time at which an earlier round was confirmed. Voters promise to withhold their votes when they learn of that
// confirmation, so no promise can have started before basis.
func (n *Node) extendLease(round Round, basis time.Duration) {
	// basis is zero if no round was confirmed between the election, or the last pause, and the start of this round.
	if n.config.ClockDriftPPM == 0 || basis == 0 {
		return
	}
	promise := n.config.ElectionTimeoutMin
	value := func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(round)
		}
		if p := n.leadership.progressOf(m.ID, m.Store); p != nil && p.promise > 0 {
			return uint64(p.confirmedRound)
		}
		return 0
	}
	if !n.quorum().majorityHasReached(uint64(round), value) {
		return // The voters that made a promise do not form a quorum.
	}
	for _, p := range n.leadership.progress {
		if p.promise > 0 {
			promise = min(promise, p.promise)
		}
	}
	// A voter's clock may run faster than this one, and its promise then ends earlier.
	promise -= time.Duration(float64(promise) * float64(n.config.ClockDriftPPM) / 1e6)
	n.leadership.leaseEnd = max(n.leadership.leaseEnd, basis+promise)
}

// ResumePromise reports the longest promise that the server may have made before this start. Call it before any other
// input. Without it, the Node assumes that its Config has not changed.
func (n *Node) ResumePromise(length time.Duration) {
	if e := &n.election; e.promised && length > 0 {
		e.resumedPromiseEnd = e.promisedAt + length
	}
}

// LimitPromises reports the length that the server has stored for ResumePromise. The Node then announces no longer promise.
func (n *Node) LimitPromises(length time.Duration) { n.election.promiseMax = length }

// promiseDuration returns how long this server promises not to vote for another server, or zero if leases are off.
func (n *Node) promiseDuration() time.Duration {
	if n.config.ClockDriftPPM == 0 {
		return 0
	}
	return min(n.config.ElectionTimeoutMin, n.election.promiseMax)
}

// hasAlwaysBeenAlone reports whether this server has been the only member since the bootstrap. If so, it has never
// followed a leader, and has promised nothing.
func (n *Node) hasAlwaysBeenAlone() bool {
	return n.isOnlyMember() && n.memberships[len(n.memberships)-1].Index == 0
}

// hasActivePromise reports whether a promise to a leader still forbids this server to vote. A promise remains valid in
// later terms. After a restart, the server assumes that it has just made one, because its time is not saved.
func (n *Node) hasActivePromise(now time.Duration) bool {
	return n.election.promised && now < n.promiseEnd()
}

// promiseEnd returns when the last promise ends. One from before the start counts even if leases are off now.
func (n *Node) promiseEnd() time.Duration {
	e := &n.election
	if n.config.ClockDriftPPM == 0 {
		return e.resumedPromiseEnd
	}
	return max(e.resumedPromiseEnd, e.promisedAt+n.config.ElectionTimeoutMin)
}
