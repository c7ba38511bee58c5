package raft

import (
	"slices"
	"time"
)

// For a linearizable read, the leader must confirm with a quorum that it was still the leader after the read arrived.
// The state machine must then apply everything that was committed when the read arrived (dissertation 6.4). Only one
// heartbeat round for reads is in flight at a time, and all reads that arrive meanwhile share the next round. If the
// servers are far apart, that wait would double the time of a read, so the rounds overlap.

const (
	// distantRoundTrip is the round-trip time at or above which heartbeat rounds for reads overlap. Below it, extra rounds
	// cost more than waiting for the previous round.
	distantRoundTrip = 400 * time.Microsecond
	// roundsPerTrip is the maximum number of overlapping heartbeat rounds that start within one round trip. They start at
	// least roundGapMin apart.
	roundsPerTrip = 16
	roundGapMin   = 100 * time.Microsecond
	// narrowRoundWait is the most that a read loses if a member of a narrow round does not answer.
	narrowRoundWait = 2 * time.Millisecond
)

type pendingRead struct {
	id            ReadID
	requester     peer   // requester is the server that forwarded the read, or zero for a local read.
	run           RunID  // run is the requester's process run.
	requestNumber uint64 // requestNumber is the number of the requester's ReadIndexRequest.
	round         Round  // round is the heartbeat round that confirms the read, or zero if none is assigned yet.
	index         Index
}

type sentRound struct {
	round  Round
	sentAt time.Duration
	// leaseStart is the time from which a lease is measured once this round is confirmed: the last confirmation before the
	// round was sent. It is zero if there was none, or if the process has been paused since.
	leaseStart time.Duration
}

// ReadIndex requests a linearizable read. It works on any server of the group: a server that is not the leader asks the
// leader. Actions.Reads contains the result exactly once, in this turn or a later one. It is the index to wait for, or
// ErrNotLeader if leadership was lost first or no leader answered within two election timeouts. If ReadIndex itself
// returns an error, no result follows.
func (n *Node) ReadIndex(now time.Duration, id ReadID) error {
	if !n.beginInput(now) {
		return ErrFault
	}
	if n.role != RoleLeader {
		n.forwardRead(id)
		return nil
	}
	n.wake()
	n.leadership.reads = append(n.leadership.reads, pendingRead{id: id})
	return nil
}

// hasRecentQuorum reports whether a quorum has confirmed a round that started within the last election timeout and
// after the last pause of this process.
func (n *Node) hasRecentQuorum(now time.Duration) bool {
	l := &n.leadership
	minimum, _ := n.timerBounds()
	isConfirmedSincePause := l.confirmedRound > 0 && l.confirmedRound >= l.firstRoundAfterPause
	isRecent := now-l.quorumContactAt < minimum
	return n.role == RoleLeader && isConfirmedSincePause && isRecent
}

// ownTermCommitted reports whether an entry of the leader's own term is committed. Until then, the leader serves no
// reads, because its commit index may be behind writes that an earlier leader acknowledged (dissertation 6.4, step 1).
func (n *Node) ownTermCommitted() bool { return n.commit >= n.leadership.noopIndex }

// OverlapsReadRounds reports whether this leader starts a round for new reads before the previous one is confirmed.
func (n *Node) OverlapsReadRounds() bool {
	l := &n.leadership
	return n.role == RoleLeader && l.roundTrip >= distantRoundTrip && len(l.unconfirmedRounds) < 2*roundsPerTrip
}

// readRoundAt returns when to start a heartbeat round for the waiting reads. It returns Never if no read needs a new
// round, or if the leader must first receive a response.
func (n *Node) readRoundAt() time.Duration {
	l := &n.leadership
	// Reads get their rounds in the order of their arrival, so it is enough to look at the last one.
	needsRound := len(l.reads) > 0 && l.reads[len(l.reads)-1].round == 0
	switch {
	case !needsRound || !n.ownTermCommitted():
		return Never
	case l.readRound <= l.confirmedRound: // No round for reads is in flight.
		return n.clock.now
	case n.OverlapsReadRounds():
		return l.readRoundSentAt + max(l.roundTrip/roundsPerTrip, roundGapMin)
	}
	return Never
}

// startRound starts a heartbeat round if a heartbeat or a round for reads is due.
func (n *Node) startRound() {
	l := &n.leadership
	now := n.clock.now
	if !l.heartbeatDue && now < min(n.readRoundAt(), l.widenAt()) {
		return
	}
	narrow := n.mayNarrowRound()
	l.round++
	l.unconfirmedRounds = append(l.unconfirmedRounds, sentRound{round: l.round, sentAt: now, leaseStart: l.confirmedAt})
	// A read gets a round that starts after its arrival. An earlier round could be confirmed although another leader has
	// acknowledged a write since (dissertation 6.4).
	if n.ownTermCommitted() {
		for k := range l.reads {
			if l.reads[k].round == 0 {
				l.reads[k].round, l.reads[k].index = l.round, n.commit
				l.readRound, l.readRoundSentAt = l.round, now
			}
		}
	}
	l.narrow = narrow
	if !narrow {
		if l.heartbeatDue {
			n.updateNeededTimeout()
		}
		l.heartbeatDue, l.roundAt = false, now
		l.nextHeartbeatAt = n.onGrid(now + n.config.HeartbeatInterval)
		// Delay the next heartbeats: the busy server has not processed earlier responses yet, and more heartbeats would slow it
		// down further.
		if n.busy && l.confirmedRound+1 < l.round {
			l.nextHeartbeatAt = n.onGrid(now + min(2*n.config.HeartbeatInterval, n.HeartbeatGapMax()))
		}
	}
	for _, p := range l.progress {
		// An append carries the round too. Its response waits for the member's disk, which must not delay a read.
		carried := l.woken && len(l.reads) == 0 && n.takesNewEntries(p)
		isInRound := !narrow || p.answeredFirst
		if isInRound && !carried {
			n.sendHeartbeat(p)
		}
	}
	l.woken = false
	n.confirmRounds()
}

// mayNarrowRound reports whether the next round may go only to the quorum that has confirmed the previous one
// (design/server.md#rounds). A member that has forwarded a read needs its heartbeat, to learn the commit index.
func (n *Node) mayNarrowRound() bool {
	l := &n.leadership
	followsConfirmedReadRound := l.readRound == l.round && l.confirmedRound == l.round
	switch {
	case !followsConfirmedReadRound || n.clock.now-l.readRoundSentAt >= narrowRoundWait:
		return false // Rounds are narrow only under steady reads.
	case l.heartbeatDue:
		return false // A member that gets no regular heartbeats would start an election.
	case l.roundTrip >= distantRoundTrip:
		return false // The round might not be confirmed within narrowRoundWait.
	}
	isForwarded := func(r pendingRead) bool { return r.requester != peer{} }
	return !slices.ContainsFunc(l.reads, isForwarded)
}

// widenAt returns when an unconfirmed narrow round is repeated with all members, or Never.
func (l *leaderState) widenAt() time.Duration {
	if !l.narrow || l.confirmedRound == l.round {
		return Never
	}
	return l.readRoundSentAt + narrowRoundWait
}

func (n *Node) sendHeartbeat(p *progress) {
	m := Message{
		Type: MessageHeartbeatRequest, To: p.member.ID, ToStore: p.member.Store, Term: n.hardState.Term,
		Round: n.leadership.round, Confirmed: n.leadership.confirmedRound, Time: n.clock.takeTimestamp(),
		Applied: n.reportedExecutedIndex(),
	}
	m.setNeededTimeout(n.announce(n.delays.network))
	if p.timedRound == 0 {
		p.timedRound, p.timedAt = m.Round, n.clock.now
	}
	// Past its match index, the member may have stale entries of another leader, which it must not commit.
	if commit := min(n.commit, p.match); commit > 0 {
		if term, ok := n.terms.termAt(commit); ok {
			m.Commit, m.PrevIndex, m.PrevTerm = commit, commit, term
			commitsRemoval := p.removalIndex != 0 && commit >= p.removalIndex
			if commitsRemoval && p.removalRound == 0 {
				p.removalRound = m.Round
			}
		}
	}
	n.queueMessage(m, 0)
}

func (n *Node) handleHeartbeatResponse(now time.Duration, m *Message) {
	p := n.acceptResponse(now, m)
	if p == nil {
		return
	}
	if n.detectLostLog(p, m) {
		return
	}
	p.priority = m.Priority
	n.measureMember(p, m)
	if m.Round >= p.confirmedRound { // Ignore a delayed response, which may come from before a restart.
		if m.Applied != p.applied {
			p.appliedAt = now
		}
		p.applied, p.diskFull = m.Applied, m.Full
		p.kindMax = m.KindMax
		p.promise = max(m.Promise, 0)
	}
	n.recordRoundResponse(p, m.Round)
	reportsMatch := m.Match > 0 // A member reports zero unless its log ends in this term.
	endsProbe := reportsMatch && p.state == ProgressProbe && m.Match+1 >= p.next
	if m.Match > p.match || endsProbe {
		n.updateMatch(now, p, m) // The response to an append was lost or has not arrived yet.
	}
	hasUnacknowledgedEntries := m.LastTerm == n.hardState.Term && m.LastIndex > p.match
	if p.awaitsAnswer() && hasUnacknowledgedEntries {
		p.recordArrival(now) // Entries wait for the member's disk.
	}
	n.recordSnapshotRequest(p, m)
	n.offerToWitness(p, m)
	if m.WantSnapshot && p.state != ProgressSnapshot && !n.snapshot.IsZero() {
		// Offer the snapshot, but keep sending entries, which the follower acknowledges as usual. The follower may be unable
		// to use this snapshot if it is older than the follower's damaged one.
		n.sendOffer(p, n.requestedSnapshot(p))
	}
	switch {
	case p.state == ProgressSnapshot:
		if now-p.offeredAt >= n.config.HeartbeatInterval {
			n.offerSnapshot(p, p.offeredSnapshot)
		}
	case p.isCheckDue(now, &n.config):
		n.checkArrival(p)
	}
}

// recordRoundResponse records that a member has answered a heartbeat round.
func (n *Node) recordRoundResponse(p *progress, round Round) {
	isNew := round > p.confirmedRound
	wasSent := round <= n.leadership.round // A higher number would confirm reads that have not arrived yet.
	if !isNew || !wasSent || p.lostLog {
		return
	}
	p.confirmedRound = round
	n.confirmRounds()
}

// confirmRounds finds the latest round that a quorum has answered, and completes the reads that waited for it. The
// leader counts as having answered every round.
func (n *Node) confirmRounds() {
	l := &n.leadership
	value := func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(l.round)
		}
		if p := l.progressOf(m.ID, m.Store); p != nil {
			return uint64(p.confirmedRound)
		}
		return 0
	}
	q := n.quorum()
	confirmed := Round(q.majorityValue(value))
	if confirmed <= l.confirmedRound {
		return
	}
	if !q.majorityHasReached(uint64(confirmed), value) {
		n.failInvariant("a read round was confirmed without a quorum")
		return
	}
	l.confirmedRound, l.pauseGraceUsed, l.confirmedAt = confirmed, false, n.clock.now
	for _, p := range l.progress {
		p.answeredFirst = p.confirmedRound >= confirmed
	}
	k := 0
	for ; k < len(l.unconfirmedRounds) && l.unconfirmedRounds[k].round <= confirmed; k++ {
		l.quorumContactAt = max(l.quorumContactAt, l.unconfirmedRounds[k].sentAt)
		if l.unconfirmedRounds[k].round == confirmed {
			n.extendLease(confirmed, l.unconfirmedRounds[k].leaseStart)
			l.recordRoundTrip(n.clock.now - l.unconfirmedRounds[k].sentAt)
		}
	}
	l.unconfirmedRounds = append(l.unconfirmedRounds[:0], l.unconfirmedRounds[k:]...)
	n.answerConfirmedReads()
}

// recordRoundTrip updates the estimated round-trip time. The estimate falls at once but rises slowly, so that a brief
// overload is not mistaken for a distant server.
func (l *leaderState) recordRoundTrip(took time.Duration) {
	if l.roundTrip == 0 || took < l.roundTrip {
		l.roundTrip = max(took, 1)
	} else {
		l.roundTrip += min(took-l.roundTrip, l.roundTrip+distantRoundTrip) / 64
	}
}

func (n *Node) answerConfirmedReads() {
	l := &n.leadership
	kept := l.reads[:0]
	for _, r := range l.reads {
		if r.round != 0 && r.round <= l.confirmedRound {
			n.answerRead(r)
			continue
		}
		kept = append(kept, r)
	}
	l.reads = kept
}

func (n *Node) answerRead(r pendingRead) {
	if r.requester == (peer{}) {
		n.reportRead(Read{ID: r.id, Index: r.index})
		return
	}
	m := Message{Type: MessageReadIndexResponse, To: r.requester.id, ToStore: r.requester.store, Term: n.hardState.Term, Run: r.run, Commit: r.index}
	m.setReadNumber(r.requestNumber)
	n.queueMessage(m, 0)
}

// failPendingReads fails every pending local read with ErrNotLeader, so that no caller waits forever (tikv#4688).
// Forwarded reads are dropped, because their senders retry with the next leader.
func (n *Node) failPendingReads() {
	for _, r := range n.leadership.reads {
		if r.requester == (peer{}) {
			n.reportRead(Read{ID: r.id, Err: ErrNotLeader})
		}
	}
	n.leadership.reads = n.leadership.reads[:0]
}
