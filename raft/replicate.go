package raft

import "time"

// leaderState is the state that only a leader has. It is created when the server becomes leader and discarded when it
// steps down.
type leaderState struct {
	progress          []*progress // progress has one element for every other member.
	noopIndex         Index       // noopIndex is the first entry of this leader's term.
	pendingClockEntry Index       // pendingClockEntry is the index of the clock entry that is not applied yet, or zero.
	fillSeq           uint64      // fillSeq is the number of the latest Fill. It is never reused, even in a later term.

	round                Round // round is the latest heartbeat round that was sent.
	confirmedRound       Round // confirmedRound is the latest round that a quorum has answered.
	readRound            Round // readRound is the latest round that reads are waiting for.
	readRoundSentAt      time.Duration
	roundTrip            time.Duration // roundTrip estimates the shortest recent time to confirm a round; zero if unknown.
	firstRoundAfterPause Round         // Rounds below firstRoundAfterPause do not prove that this server is still the leader.
	unconfirmedRounds    []sentRound
	electedAt            time.Duration
	quorumContactAt      time.Duration // quorumContactAt is when a quorum was last known to receive this leader's messages.
	// confirmedAt is when a quorum last confirmed a round. It is zero if none has since the election or the last pause of
	// this process.
	confirmedAt   time.Duration
	leaseEnd      time.Duration
	hasOrigin     bool      // hasOrigin is true once the Lineage has this term.
	leaseDisabled bool      // leaseDisabled is true once a transfer has started in this term.
	transfer      *transfer // transfer is the leadership transfer in progress, or nil.
	// These three fields are the earliest times for an automatic transfer, one for each cause.
	nextPriorityTransferAt time.Duration
	nextDiskFullTransferAt time.Duration
	nextApplyLagTransferAt time.Duration
	applyLagExcusedUntil   time.Duration // see Node.ExcuseApplyLag
	commitSamples          commitSamples
	// caughtUpAt is when all new voters of a membership change had caught up, or zero while one is behind or
	// unreachable. From then on, the change waits at most JoinTimeout for a majority of the future voters to be
	// reachable.
	caughtUpAt   time.Duration
	changeForced bool // changeForced is true if the current change was requested with Forced.
	// reportedChangeIndex is the last membership for which ChangeEnded was reported.
	reportedChangeIndex Index
	// repeatChangeReport is true if ChangeEnded must be reported again for a new caller.
	repeatChangeReport bool
	abortedChange      *GaveUp // abortedChange describes the last change that was aborted.
	abortIndex         Index   // abortIndex is the log entry that aborted abortedChange.
	// pauseGraceUsed is true if quorumContactAt was reset because the process had been paused, and no round has been
	// confirmed since.
	pauseGraceUsed  bool
	roundAt         time.Duration // roundAt is when the latest round for all members was sent.
	narrow          bool          // narrow is true if the latest round went only to a quorum.
	woken           bool          // woken is true from the end of the quiet state until the next round.
	nextHeartbeatAt time.Duration
	heartbeatDue    bool // heartbeatDue is true if this turn must start a heartbeat round.
	reads           []pendingRead
	idle            idleState
	slow            slowPeriod
}

// progressOf returns the progress of a member, or nil if no member has this id and store.
func (l *leaderState) progressOf(id ServerID, store StoreID) *progress {
	for _, p := range l.progress {
		if p.member.hasIdentity(id, store) {
			return p
		}
	}
	return nil
}

// progressOfFill returns the progress of the member that waits for a Fill, or nil if the Fill is no longer needed.
func (l *leaderState) progressOfFill(id ServerID, store StoreID, seq uint64) *progress {
	for _, p := range l.progress {
		if p.member.hasIdentity(id, store) && p.fillSeq == seq {
			return p
		}
	}
	return nil
}

// becomeLeader makes this server the leader. Every match index starts at zero, because the leader must not assume
// anything about a follower's log. The leader appends a no-op entry, because it learns the commit index only by
// committing an entry of its own term.
func (n *Node) becomeLeader(now time.Duration) {
	fills := n.leadership.fillSeq
	n.updateTransferBackoff()
	n.role, n.leader = RoleLeader, peer{n.config.ID, n.config.Store}
	n.leadership = leaderState{
		fillSeq: fills, electedAt: now, quorumContactAt: now, heartbeatDue: true, nextHeartbeatAt: now, firstRoundAfterPause: 1,
		nextPriorityTransferAt: now + n.priorityTransferDelay(), commitSamples: commitSamples{older: n.commit, newer: n.commit, newerAt: now},
	}
	n.election.campaignDelayed, n.election.leaderlessTimeouts = false, 0
	n.clock.startClusterTime(now)
	for _, member := range n.membership().Members() {
		if !n.isSelf(member) {
			n.leadership.progress = append(n.leadership.progress, &progress{member: member, next: n.terms.next, addedAt: now, advancedAt: now})
		}
	}
	n.leadership.noopIndex = n.terms.next
	n.trace(Trace{Kind: TraceBecameLeader, Index: n.leadership.noopIndex})
	n.appendAsLeader(KindNoOp, 1, BlockHeaderSize+entryHeaderBytes)
}

// entryHeaderBytes is the minimum size of an entry's length prefix in a block.
const entryHeaderBytes = 2

// endLeadership fails pending reads, ends any transfer and discards the leader state. next is the server's new term. It
// equals the current term if the leader steps down without a known successor.
func (n *Node) endLeadership(next Term) {
	n.failPendingReads()
	if n.leadership.transfer != nil {
		var err error
		if next == n.hardState.Term {
			err = ErrTransferUnknown
		}
		n.reportTransferEnd(n.leadership.transfer, err)
	}
	n.clock.stopClusterTime()
	n.leadership = leaderState{fillSeq: n.leadership.fillSeq}
}

// finishLeaderTurn does the leader's work at the end of a turn, so that all inputs of the turn share the same messages.
func (n *Node) finishLeaderTurn() {
	n.maybeCommit()
	n.sampleCommit()
	n.advanceChange()
	n.maybeStartTransfer()
	n.advanceTransfer()
	if n.role != RoleLeader {
		return
	}
	// Check this in every turn: steady reads replace the heartbeats, so that no Tick becomes due.
	if n.isLeaderStalled() {
		n.declineLeadership()
		n.stepDownAndDelayCampaign("its heartbeats reach a quorum, but its entries do not; check the MTU")
		return
	}
	if n.mayPaceRound() {
		n.startPacedRound()
	} else {
		n.startRound()
	}
	for _, p := range n.leadership.progress {
		n.replicate(p)
	}
}

func (n *Node) uncommittedBytes() int { return n.sizes.size(n.commit+1, n.terms.next) }

// maybeCommit advances the commit index. Only an entry of the leader's own term may be committed by counting replicas
// (dissertation 3.6.2). An older entry on a majority can still be overwritten by a leader that never saw it (figure 3.7
// there). The leader counts itself only if it is a voter, and only for entries that it has saved.
func (n *Node) maybeCommit() {
	if n.role != RoleLeader {
		return
	}
	value := func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(n.saves.durableEnd - 1)
		}
		if p := n.leadership.progressOf(m.ID, m.Store); p != nil && !p.lostLog {
			return uint64(p.match)
		}
		return 0
	}
	q := n.quorum()
	index := Index(q.majorityValue(value))
	if index <= n.commit {
		return
	}
	if !n.terms.has(index, n.hardState.Term) {
		return // An entry of an older term is committed only together with a later one of this term.
	}
	if !q.majorityHasReached(uint64(index), value) {
		n.failInvariant("an entry was committed without a quorum")
		return
	}
	n.commit = index
}

// replicate sends a member the entries that it lacks, within the in-flight limits.
func (n *Node) replicate(p *progress) {
	if p.lostLog || p.state == ProgressSnapshot {
		return
	}
	limit := max(n.sendLimit(p), p.next)
	for limit > p.next || p.needsProbe() {
		awaitsFill := p.fillSeq != 0
		if awaitsFill || p.probeSent || p.isWindowFull(&n.config) {
			return
		}
		// An append needs its first entry, and the term of the entry before it.
		prevTerm, ok := n.terms.termAt(p.next - 1)
		isCompacted := !ok || p.next < n.terms.first
		beginsWithSnapshot := p.next == 1 && n.snapshotFirst
		if isCompacted || beginsWithSnapshot {
			n.switchToSnapshot(p)
			return
		}
		if p.next < n.cacheFirst && p.next < limit {
			n.requestFill(p, limit)
			return
		}
		next := n.sizes.messageEnd(p.next, limit, p.messageBytes(&n.config))
		bytes := n.sizes.size(p.next, next)
		n.sendAppend(p, n.appendMessage(p, p.next, next, prevTerm), bytes)
	}
}

// sendLimit returns the exclusive end of the entries that a member may receive. Voters get the whole log, and other
// members get only committed entries. A removed member gets none after its removal.
//
// A non-voter never campaigns. If it had the longest log, it would reject all candidates whose uncommitted membership
// already counts it as a voter, and the group might never elect a leader.
func (n *Node) sendLimit(p *progress) Index {
	if n.withholdsEntries(p) {
		return 0
	}
	if n.membership().IsVoter(p.member.ID, p.member.Store) {
		return n.terms.next
	}
	if n.config.Witness {
		return 0 // Only a server with a state knows whether a new member must begin with a snapshot.
	}
	if p.isRemovedBefore(n.commit) {
		return p.removalIndex + 1
	}
	return n.commit + 1
}

func (n *Node) appendMessage(p *progress, first, next Index, prevTerm Term) Message {
	return Message{
		Type: MessageAppendRequest, To: p.member.ID, ToStore: p.member.Store, Term: n.hardState.Term, PrevIndex: first - 1, PrevTerm: prevTerm,
		First: first, Next: next, Commit: n.commit, Round: n.leadership.round, Confirmed: n.leadership.confirmedRound,
		Time: n.clock.takeTimestamp(),
	}
}

func (n *Node) sendAppend(p *progress, m Message, bytes int) {
	n.recordAppend(p, m.Next, bytes)
	n.queueMessage(m, 0)
}

// recordAppend records that an append was sent. In the Stream state, the next append may follow immediately. In the
// Probe state, the leader waits for the response.
func (n *Node) recordAppend(p *progress, next Index, bytes int) {
	if p.state == ProgressProbe {
		p.probe, p.probeSent = inflightAppend{next: next, bytes: bytes}, true
		p.probeRound, p.progressedAt = n.leadership.round, n.clock.now
		p.checks = 0
		return
	}
	p.recordSend(n.clock.now, next, bytes)
}

// checkArrival asks a member whether its unanswered appends have arrived. It sends an empty append, which travels behind
// them. The member rejects it only if it lacks their last entry, and only that rejection sends entries again. A heartbeat
// response proves no loss, because heartbeats use another stream.
func (n *Node) checkArrival(p *progress) {
	last := p.lastSent()
	term, ok := n.terms.termAt(last)
	if !ok {
		n.startProbing(p, last+1) // The entries are compacted, so this leads to a snapshot.
		return
	}
	p.checks++
	p.checkedAt, p.checkRound = n.clock.now, n.leadership.round
	n.queueMessage(n.appendMessage(p, last+1, last+1, term), 0)
}

// Inflight returns the bytes of entries that this leader has sent to a reachable member, or is reading for it, and that
// the member has not acknowledged.
func (n *Node) Inflight(id ServerID, store StoreID) int {
	switch p := n.leadership.progressOf(id, store); {
	case p == nil || !n.isConnected(p):
		return 0
	case p.fillSeq != 0:
		return p.inflightBytes + p.messageBytes(&n.config)
	case p.probeSent:
		return p.probe.bytes
	default:
		return p.inflightBytes
	}
}

// LimitInflight lowers Config.InflightBytesMax for one member, until the next call or the end of the term. A server uses
// it if its groups share a queue. One block may always be in flight. Zero removes the limit.
func (n *Node) LimitInflight(id ServerID, store StoreID, bytes int) {
	if p := n.leadership.progressOf(id, store); p != nil {
		p.window = max(bytes, 0)
	}
}

func (n *Node) requestFill(p *progress, limit Index) {
	if n.clock.now < p.fillRetryAt {
		return
	}
	n.leadership.fillSeq++
	p.fillSeq, p.fillFirst = n.leadership.fillSeq, p.next
	a := n.pendingActions()
	a.Fills = append(a.Fills, Fill{
		To: p.member.ID, ToStore: p.member.Store, Seq: p.fillSeq, First: p.next, Next: limit, MaxBytes: p.messageBytes(&n.config),
	})
}

// Filled reports the result of the Fill with that To, ToStore and Seq. For FillRead, next is the index after the last
// entry read, and bytes is the size of the entries. If send is true, the server puts the blocks into m and sends it now.
// Otherwise drop the blocks: the term or the state of the follower has changed. For any result other than FillRead, the
// leader tries again later, or offers a snapshot.
func (n *Node) Filled(
	now time.Duration, to ServerID, store StoreID, seq uint64, result FillResult, next Index, bytes int,
) (m Message, send bool) {
	if !n.beginInput(now) {
		return m, false
	}
	if n.role != RoleLeader {
		return m, false
	}
	now = n.clock.now
	p := n.leadership.progressOfFill(to, store, seq)
	if p == nil || p.lostLog {
		return m, false
	}
	first := p.fillFirst
	p.fillSeq = 0
	prevTerm, ok := n.terms.termAt(first - 1)
	switch {
	case p.next != first:
		return m, false // Responses that arrived during the read show that the follower already has these entries.
	case result == FillCompacted || !ok:
		n.switchToSnapshot(p)
		return m, false
	case result != FillRead || next <= first || next > n.sendLimit(p):
		// Nothing was read, or the limit has fallen during the read, so that the member may not get these entries now.
		p.fillRetryAt = now + stallHeartbeats*n.config.HeartbeatInterval
		return m, false
	}
	m = n.appendMessage(p, first, next, prevTerm)
	m.Group, m.From = n.config.Group, n.config.ID
	n.recordAppend(p, next, bytes)
	return m, true
}

// acceptResponse records that a member has responded, and returns its progress. It returns nil if the response must be
// ignored, because it is from another term or from a non-member, or because this server is not the leader.
func (n *Node) acceptResponse(now time.Duration, m *Message) *progress {
	if n.adoptNewerTerm(now, m) {
		return nil
	}
	// A response from an earlier term says nothing about this term: another leader may have replaced the entries since.
	if n.role != RoleLeader || m.Term < n.hardState.Term {
		return nil
	}
	p := n.leadership.progressOf(m.From, m.FromStore)
	if p != nil {
		p.answeredAt, p.respondedAt = now, now
		p.responded, p.witness = true, m.FromWitness
		// A delayed response can arrive on the inbound connection after the outbound one has failed. Only a response to
		// a later round proves that the member is connected again.
		p.disconnected = p.disconnected && m.Round <= p.disconnectedRound
		if m.FromRun != p.run { // The member has restarted, so its previous applied index is no longer valid.
			p.run, p.applied = m.FromRun, min(p.applied, 1)
		}
		n.recordStreamResponse(now, p, m)
	}
	return p
}

func (n *Node) handleAppendResponse(now time.Duration, m *Message) {
	p := n.acceptResponse(now, m)
	if p == nil {
		return
	}
	if n.detectLostLog(p, m) {
		return
	}
	n.recordRoundResponse(p, m.Round)
	if m.Reject {
		n.recordFailedDownload(p, m)
		n.handleReject(p, m)
		return
	}
	n.updateMatch(now, p, m)
}

// detectLostLog reports whether a member has lost acknowledged entries, for example because an old copy of its store
// was restored. The member's log then ends below match, or in an older term. The leader ignores the member until it is
// replaced.
//
// Only a response to a round that started after the acknowledgement is evidence, because it must have been sent later,
// whichever connection carried it. Run ids cannot show this: they have no order, and messages from an old process can
// arrive after those from the new one.
func (n *Node) detectLostLog(p *progress, m *Message) bool {
	if !p.lostLog {
		if m.Round <= p.matchRound {
			return false // The response may be older than the acknowledgement.
		}
		endsBeforeMatch := m.LastIndex < p.match
		endsInOlderTerm := m.Type == MessageHeartbeatResponse && m.LastTerm < p.matchTerm // Append responses omit LastTerm.
		if !endsBeforeMatch && !endsInOlderTerm {
			return false
		}
		p.lostLog = true
		n.trace(Trace{Kind: TraceLostLog, Server: m.From, Index: m.LastIndex})
	}
	n.refuse(m, RefusalLostLog)
	return true
}

// updateMatch records the index up to which a member has saved the leader's log.
func (n *Node) updateMatch(now time.Duration, p *progress, m *Message) {
	if m.Match > n.terms.last() {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Reason: "it reports a match index past the end of the log"})
		return
	}
	news := p.recordAck(now, m.Match)
	if news {
		p.matchRound = n.leadership.round
		p.matchTerm, _ = n.terms.termAt(p.match)
	}
	switch p.state {
	case ProgressProbe:
		if m.Match+1 >= p.next { // The logs match up to the entry before the next one to send.
			p.startStreaming(now)
			n.traceProgress(p)
		}
	case ProgressSnapshot:
		hasOfferedSnapshot := m.Match >= p.offeredSnapshot.Index
		// A member acknowledges a stream late, so a newer one may be on offer by then. The earlier stream is enough if
		// the log still continues from it.
		hasEarlierStream := news && p.stream.accepted && m.Match >= n.terms.first
		if hasOfferedSnapshot || hasEarlierStream {
			if n.usesStream(p) {
				// The member's request is older than this response. If it still needs a stream, it asks again.
				p.need.index = 0
			}
			p.enterState(ProgressProbe, p.match+1)
			n.withdrawStream(p)
			n.traceProgress(p)
		}
	}
	if news {
		n.maybeCommit()
	}
}

// handleReject lowers the next index after a rejected append. It continues after the leader's last entry that is at or
// below the follower's hint and whose term is at most the hint's term. One rejection can therefore skip a whole term.
// The next index never drops to match or below, because such a rejection is stale (etcd pull request 1207).
func (n *Node) handleReject(p *progress, m *Message) {
	if p.state == ProgressSnapshot {
		n.handleFailedFetch(p, m)
		return
	}
	if p.isStaleRejection(m) {
		return
	}
	if p.state == ProgressProbe && m.PrevIndex == p.next-1 {
		p.recordArrival(n.clock.now) // The member rejects the probe itself.
	} else {
		n.recordLoss(p)
	}
	hint, _ := n.terms.lastPossibleMatch(min(m.HintIndex, m.PrevIndex-1), m.HintTerm)
	n.trace(Trace{Kind: TraceAppendRejected, Server: m.From, Index: hint})
	n.startProbing(p, max(hint, p.match)+1)
}

// startProbing switches a member to the Probe state, in which the leader searches backwards from the given index for the
// point where the logs match.
func (n *Node) startProbing(p *progress, next Index) {
	was := p.state
	p.enterState(ProgressProbe, next)
	p.probeRound = n.leadership.round // A heartbeat response may end this state before a probe is sent.
	if was != ProgressProbe {
		n.traceProgress(p)
	}
}

func (n *Node) traceProgress(p *progress) {
	n.trace(Trace{Kind: TraceProgress, Server: p.member.ID, Index: p.next, Reason: p.state.String()})
}

// Unreachable reports that messages to a peer may have been lost. Once the peer is reachable, a leader asks it what it
// lacks, and sends that again. If store is not zero, the report counts only for a peer that has this store.
func (n *Node) Unreachable(now time.Duration, peer ServerID, store StoreID) {
	if !n.beginInput(now) {
		return
	}
	if n.role != RoleLeader {
		return
	}
	for _, p := range n.leadership.progress {
		matchesStore := store.IsZero() || p.member.Store == store
		if p.member.ID != peer || !matchesStore {
			continue
		}
		p.disconnected, p.disconnectedRound = true, n.leadership.round
		p.lossReported, p.checks = p.awaitsAnswer(), 0
		n.recordLoss(p)
	}
}
