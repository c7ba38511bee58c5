package raft

import (
	"math"
	"time"
)

// Never is the Deadline of a Node that needs no Tick.
const Never = time.Duration(math.MaxInt64)

// clock tracks two times: the server's monotonic time, which arrives with each input, and the group's cluster time,
// which only a leader advances.
type clock struct {
	now time.Duration // now is the time of the latest input.
	// expectedWakeAt is the Deadline at the end of the last turn, or zero before the first turn.
	expectedWakeAt time.Duration

	// clusterTime is the highest known cluster time of the leader of term, which is the term of the log's last entry.
	// The times of other leaders do not count. A leader without a majority keeps counting, so it gets ahead of its
	// successor, and the successor's timers would fire early by its time (design/consensus.md#cluster-time).
	clusterTime int64
	term        Term
	// On a leader, cluster time was baseClusterTime at the monotonic time baseAt, and has advanced with the monotonic
	// clock since.
	baseClusterTime int64
	baseAt          time.Duration
	running         bool // running is true while this server is the leader.

	nextExpiry int64
	hasExpiry  bool

	// These are the term and the commit index at the end of the previous turn. checkInvariants verifies that neither
	// decreases.
	previousTerm   Term
	previousCommit Index
}

// observeClusterTime records a cluster time from the leader of the given term.
func (c *clock) observeClusterTime(term Term, cluster int64) {
	if term == c.term {
		c.clusterTime = max(c.clusterTime, cluster)
	}
}

// observeLastEntry records the term and the cluster time of the log's new last entry.
func (c *clock) observeLastEntry(term Term, cluster int64) {
	if term != c.term || cluster > c.clusterTime {
		c.term, c.clusterTime = term, cluster
	}
}

// startClusterTime lets cluster time advance from its current value.
func (c *clock) startClusterTime(now time.Duration) {
	c.baseClusterTime, c.baseAt, c.running = c.clusterTime, now, true
}

// stopClusterTime freezes cluster time at its current value.
func (c *clock) stopClusterTime() {
	if c.running {
		c.takeTimestamp()
		c.running = false
	}
}

// clusterTimeAt returns the cluster time at the monotonic time now.
func (c *clock) clusterTimeAt(now time.Duration) int64 {
	if !c.running || now <= c.baseAt {
		return c.clusterTime
	}
	elapsed := int64(now - c.baseAt)
	if c.baseClusterTime > math.MaxInt64-elapsed {
		return math.MaxInt64
	}
	return max(c.clusterTime, c.baseClusterTime+elapsed)
}

// takeTimestamp returns the current cluster time for a new entry or message, and records it.
func (c *clock) takeTimestamp() int64 {
	c.clusterTime = c.clusterTimeAt(c.now)
	return c.clusterTime
}

// advanceClock records the time of an input and detects pauses. If an input arrives long after the Deadline, the
// process was paused or its clock jumped. In that case:
//   - Election timers restart, because the other servers were not really silent.
//   - A leader must confirm a new heartbeat round, because it may have been replaced meanwhile.
//   - The pause does not count as cluster time.
//
// The timers restart only once until the server makes progress again. A server that is late repeatedly is slow rather
// than paused, and its timers must expire. Otherwise an overloaded group would never elect a leader, an isolated leader
// would never step down, and a hung disk would never be detected.
func (n *Node) advanceClock(now time.Duration) {
	c := &n.clock
	if now <= c.now {
		return
	}
	hasDeadline := c.expectedWakeAt != 0 && c.expectedWakeAt != Never
	jumped := hasDeadline && now-c.expectedWakeAt > n.config.ElectionTimeoutMin/2
	if jumped {
		n.trace(Trace{Kind: TraceTimeJump, Elapsed: now - c.expectedWakeAt})
		if n.role == RoleLeader {
			n.leadership.discountPause(now - max(c.now, c.expectedWakeAt))
			c.now = max(c.now, min(now, c.expectedWakeAt))
			c.takeTimestamp()
			c.baseClusterTime, c.baseAt = c.clusterTime, now
			n.leadership.firstRoundAfterPause = n.leadership.round + 1
			n.leadership.confirmedAt, n.leadership.leaseEnd = 0, 0
			for k := range n.leadership.unconfirmedRounds {
				n.leadership.unconfirmedRounds[k].leaseStart = 0
			}
			if !n.leadership.pauseGraceUsed {
				n.leadership.quorumContactAt, n.leadership.pauseGraceUsed = now, true
			}
		} else if !n.election.pauseGraceUsed {
			n.restartElectionTimer(now)
			n.election.pauseGraceUsed = true
		}
		c.expectedWakeAt, n.delays.validFrom = now, now
		if !n.saves.pauseGraceUsed { // Give the disk more time, because it may have been paused too.
			n.saves.progressedAt, n.saves.pauseGraceUsed = now, true
		}
		if !n.execution.pauseGraceUsed { // Give the state machine more time, because it may have been paused too.
			n.execution.progressedAt, n.execution.pauseGraceUsed = now, true
		}
	}
	c.now = now
}

// discountPause moves a leader's timestamps forward by the length of a pause, so that no member appears unreachable or
// slow because of it. The time between pauses still counts, however often the leader is paused.
func (l *leaderState) discountPause(late time.Duration) {
	l.electedAt += late
	for _, p := range l.progress {
		p.respondedAt, p.addedAt, p.advancedAt, p.removedAt = p.respondedAt+late, p.addedAt+late, p.advancedAt+late, p.removedAt+late
		p.progressedAt += late
		p.timedRound = 0
	}
}

// ClusterTime returns the group's time as this server knows it, in nanoseconds since the bootstrap. It advances on the
// leader. On other servers it is the latest time received from the leader that wrote the log's last entry.
func (n *Node) ClusterTime(now time.Duration) int64 { return n.clock.clusterTimeAt(now) }

// Deadline returns when the Node needs its next Tick, or Never.
func (n *Node) Deadline() time.Duration {
	if n.fault != nil {
		return Never
	}
	return min(n.roleDeadline(), n.hangDeadline())
}

// roleDeadline returns the time at which the next timer of the server's current role expires.
func (n *Node) roleDeadline() time.Duration {
	switch {
	case n.quiet.on:
		return n.quietDeadline()
	case n.election.held:
		return n.forwardDeadline()
	case !n.bootstrapped:
		if n.bootstrap.record.IsZero() && len(n.config.Founders) == 0 {
			return n.forwardDeadline() // A joining server waits until a leader contacts it.
		}
		return min(n.bootstrap.retryAt, n.forwardDeadline())
	case n.role != RoleLeader:
		switch {
		case n.isCatchingUpToJoin():
			return min(n.election.timerEnd(), n.forwardDeadline())
		case !n.canCampaign() && !n.needsRemovalProbe():
			return n.forwardDeadline()
		}
		return min(n.electionDueAt(), n.forwardDeadline())
	}
	l := &n.leadership
	at := min(l.nextHeartbeatAt, max(n.clock.now, l.quorumContactAt+n.quorumTimeout()), n.readRoundAt(), l.widenAt())
	if t := l.transfer; t != nil {
		at = min(at, t.startedAt+t.timeout)
	}
	if n.isOnlyMember() {
		// A sole member sends no heartbeats. While an expiry is pending, it still wakes up regularly. Otherwise it
		// could not distinguish a pause from normal idle time.
		at = Never
		if n.clock.hasExpiry {
			at = n.clock.now + n.config.ElectionTimeoutMin
		}
	}
	return min(at, n.expiryDeadline())
}

// awaitsExpiry reports whether this leader will append a clock entry once the cluster time reaches nextExpiry.
func (n *Node) awaitsExpiry() bool {
	switch {
	case !n.clock.hasExpiry:
		return false
	case n.leadership.pendingClockEntry != 0:
		return false // The expiry stays due until that entry is applied, so each Tick would append another.
	case n.isTransferringLeadership():
		return false // The successor needs the whole log, so the log must not grow.
	}
	return n.ownTermCommitted()
}

// expiryDeadline returns when a leader must append a clock entry, or Never.
func (n *Node) expiryDeadline() time.Duration {
	at := Never
	if n.awaitsExpiry() {
		wait := max(0, n.clock.nextExpiry-n.clock.clusterTimeAt(n.clock.now))
		if wait < int64(Never-n.clock.now) {
			at = min(at, n.clock.now+time.Duration(wait))
		}
	}
	return at
}

// Tick tells the Node that time has passed. Calling it early or twice does no harm, but now must never be ahead of
// the server's clock: that would end a promise early.
func (n *Node) Tick(now time.Duration) {
	if !n.beginInput(now) {
		return
	}
	now = n.clock.now
	if n.quiet.on && n.role == RoleLeader && now >= n.expiryDeadline() {
		n.wake()
	}
	switch {
	case n.quiet.on || n.election.held:
	case !n.bootstrapped:
		if now >= n.bootstrap.retryAt {
			n.requestBootstrap(now)
		}
	case n.role == RoleLeader:
		n.tickLeader(now)
	case now < n.electionDueAt():
	case now < n.election.timerEnd(): // Only an early attempt is due before the timer's end.
		n.campaignEarly(now)
	case n.role == RoleCandidate && n.saves.pendingSeq(n.saves.hardStateSeq) != 0:
		n.restartElectionTimer(now) // Its requests have not left yet, and a new vote would only wait behind this one.
	case n.canCampaign():
		if !n.delayCampaignIfBehind(now) {
			n.startPreVote(now)
		}
	case n.mayCampaignStateless(), n.mayCampaignAsWitness():
		n.startPreVote(now)
	case n.needsRemovalProbe():
		n.election.leaderlessTimeouts++
		n.sendRemovalProbe(now)
	}
}

func (n *Node) tickLeader(now time.Duration) {
	l := &n.leadership
	if now-l.quorumContactAt >= n.quorumTimeout() {
		// A round is confirmed late if its heartbeats wait in a queue. Responses that keep arriving are enough.
		l.quorumContactAt = max(l.quorumContactAt, n.lastQuorumContact())
	}
	// A leader without a quorum can commit nothing, and would only keep its clients waiting (dissertation 6.2).
	if now-l.quorumContactAt >= n.quorumTimeout() && !n.isOnlyMember() {
		n.stepDown(now, "no quorum answered for an election timeout")
		return
	}
	if n.isStatelessLeaderStuck(now) {
		n.stepDown(now, "it has no state, and cannot commit")
		return
	}
	if n.isWitnessLeaderIdle() {
		n.stepDownAndDelayCampaign("it is a witness, and no full voter makes progress")
		return
	}
	if now >= l.nextHeartbeatAt {
		l.heartbeatDue = true
	}
	if n.awaitsExpiry() && n.clock.clusterTimeAt(now) >= n.clock.nextExpiry {
		l.pendingClockEntry = n.terms.next
		n.appendAsLeader(KindClock, 1, BlockHeaderSize)
	}
}
