package raft

import "time"

// progress is the leader's replication state for one follower or learner. It is discarded when leadership ends.
type progress struct {
	member Member
	state  ProgressState

	match      Index // match is the last index that the member has saved and that matches the leader's log.
	matchRound Round // matchRound is the leader's latest round at the time when match was acknowledged.
	matchTerm  Term  // matchTerm is the term of the entry at match, or 0 if that entry was already compacted.
	next       Index // next is the next entry to send. It is always above match.

	inflight      []inflightAppend // inflight lists the unacknowledged appends of the Stream state, oldest first.
	inflightBytes int

	incompatible string // incompatible is the reason that Node.Incompatible has reported, or empty.

	// probe is the unanswered append of the Probe state, if probeSent is true. It was sent in the round probeRound.
	probe      inflightAppend
	probeSent  bool
	probeRound Round
	// checks counts the empty appends that have asked for the unanswered ones since progressedAt, the last at checkedAt.
	checks     int
	checkedAt  time.Duration
	checkRound Round // checkRound is the round at checkedAt.
	// lossReported is true if the transport may have lost one of the unanswered appends. No entries follow them then.
	lossReported bool
	window       int // window, if it is not zero, lowers the limit on the bytes in flight (Node.LimitInflight).
	delivery     delivery

	// progressedAt is when match last increased, or when an append was sent while none was in flight.
	progressedAt time.Duration
	// answeredAt is the time of the member's latest response. respondedAt also counts other signs of life.
	answeredAt, respondedAt time.Duration
	responded               bool
	congestedUntil          time.Duration // congestedUntil is until when congestion explains the member's silence.
	// disconnected is true if a connection to the member failed, and the member has not answered any later round.
	disconnected      bool
	disconnectedRound Round // disconnectedRound is the leader's latest round when the connection failed.

	roundTrip  delaySamples
	timedRound Round // timedRound is the heartbeat that measures the next round trip, or zero. It was sent at timedAt.
	timedAt    time.Duration
	measuredAt time.Duration // measuredAt is when the last timed heartbeat was answered, or zero.
	sync       time.Duration // sync is the time of a save, as the member last reported it.

	fillSeq     uint64 // fillSeq identifies the Fill in progress, or is zero.
	fillFirst   Index
	fillRetryAt time.Duration // fillRetryAt is the earliest time for a Fill after one that failed.

	offeredSnapshot SnapshotMeta // offeredSnapshot is the snapshot on offer in the Snapshot state.
	offeredAt       time.Duration
	offeredIndex    Index // offeredIndex is the index of the latest snapshot offered, also after the Snapshot state.
	need            snapshotNeed
	stream          memberStream

	confirmedRound Round // confirmedRound is the latest round that the member has answered.
	answeredFirst  bool  // answeredFirst is true if the member had answered the latest confirmed round when that was confirmed.
	priority       uint8
	declinesUntil  time.Duration // declinesUntil is the end of the time that Node.Declined has reported.
	// applied is the last executed entry that the member reported, or zero if its version does not report one.
	applied   Index
	appliedAt time.Duration // appliedAt is when applied last changed.
	diskFull  bool          // diskFull is true if the member last reported that only its disk reserve is left.
	// kindMax is the highest entry kind that the member can execute, according to its last report.
	kindMax Kind
	run     RunID         // run identifies the member's process run that sent its latest response.
	promise time.Duration // promise is the duration of the member's latest lease promise, or zero (lease.go).
	asleep  bool          // asleep is true if the member has gone quiet with this leader. Only a quiet leader uses it.
	lostLog bool          // lostLog is true if the member has lost entries that it had acknowledged.
	witness bool          // witness is true if the member's latest response came from a witness.

	addedAt    time.Duration // addedAt is when this leader started to replicate to the member.
	advancedAt time.Duration // advancedAt is when match or snapshotBytesFetched last increased.
	// snapshotBytesFetched is the highest snapshot offset that the member has fetched since match last increased. A
	// download that restarts and fails at the same offset therefore does not count as progress.
	snapshotBytesFetched int64
	catchUpTarget        Index         // catchUpTarget is the commit index at the start of the current catch-up round.
	catchUpStartedAt     time.Duration // catchUpStartedAt is when the current catch-up round started.
	slowRounds           int           // slowRounds counts the slow catch-up rounds that gained nothing, since a fast one.
	lastRoundTook        time.Duration // lastRoundTook is the length of the last catch-up round.
	lastRoundFast        bool          // lastRoundFast is true if the last catch-up round finished in time.

	removalIndex Index         // removalIndex is the entry that removed the member, or zero.
	removedAt    time.Duration // removedAt is when the entry at removalIndex was appended.
	// removalRound is the first heartbeat round that told the member that its removal is committed.
	removalRound Round
}

// inflightAppend is an append that was sent and is not acknowledged yet.
type inflightAppend struct {
	next  Index // next is the index after the append's last entry.
	bytes int
}

func (p *progress) recordSend(now time.Duration, next Index, bytes int) {
	if len(p.inflight) == 0 {
		p.progressedAt, p.checks = now, 0
	}
	p.inflight = append(p.inflight, inflightAppend{next: next, bytes: bytes})
	p.inflightBytes += bytes
	p.next = next
}

// recordAck records the match index from a response, and reports whether it has increased.
func (p *progress) recordAck(now time.Duration, match Index) bool {
	k := 0
	for ; k < len(p.inflight) && p.inflight[k].next <= match+1; k++ {
		p.inflightBytes -= p.inflight[k].bytes
	}
	p.inflight = append(p.inflight[:0], p.inflight[k:]...)
	p.next = max(p.next, match+1)
	p.lossReported = p.lossReported && p.awaitsAnswer()
	if match <= p.match {
		return false
	}
	p.recordArrival(now)
	p.checks = 0
	p.match, p.progressedAt, p.advancedAt, p.snapshotBytesFetched = match, now, now, 0
	return true
}

// enterState switches to a new state and forgets all appends in flight. The result of an unfinished Fill will be
// ignored.
func (p *progress) enterState(state ProgressState, next Index) {
	p.state, p.next = state, next
	p.inflight, p.inflightBytes = p.inflight[:0], 0
	p.probeSent, p.lossReported = false, false
	p.fillSeq = 0
	if state != ProgressSnapshot {
		p.offeredSnapshot = SnapshotMeta{}
	}
}

// startStreaming ends the Probe state, because the logs are known to match up to next. An unanswered probe stays in
// flight: a heartbeat response can overtake it.
func (p *progress) startStreaming(now time.Duration) {
	probe, unanswered, lossReported := p.probe, p.probeSent && p.probe.next > p.next, p.lossReported
	p.enterState(ProgressStream, p.next)
	if unanswered {
		p.recordSend(now, probe.next, probe.bytes)
		p.lossReported = lossReported
	}
}

// mayPrecedeProbe reports whether an append of this round may have been sent before the latest probe. Its rejection
// says nothing about that probe, and can still arrive after a heartbeat response has ended the Probe state.
func (p *progress) mayPrecedeProbe(round Round) bool {
	if round != p.probeRound {
		return round < p.probeRound
	}
	return round == p.checkRound // An empty append of Node.checkArrival was sent in the same round as the probe.
}

// isStaleRejection reports whether a rejection in the Probe or Stream state answers an append that no longer matters.
// Acting on it would send entries again that have arrived or are on their way.
func (p *progress) isStaleRejection(m *Message) bool {
	if m.PrevIndex <= p.match {
		return true // The member has acknowledged the rejected index.
	}
	if p.state == ProgressStream {
		return p.mayPrecedeProbe(m.Round)
	}
	rejectsProbe := m.PrevIndex == p.next-1
	// Node.checkArrival has asked for the probe's last entry in a later round, and the member lacks it.
	rejectsCheck := p.probeSent && m.PrevIndex == p.lastSent() && m.Round > p.probeRound
	return !rejectsProbe && !rejectsCheck
}

// needsProbe reports whether the leader must send an append, even an empty one, to find out where the logs match.
func (p *progress) needsProbe() bool { return p.state == ProgressProbe && !p.probeSent }

// isAlive reports whether the member has responded within the timeout, and has not lost its log.
func (p *progress) isAlive(now, timeout time.Duration) bool {
	return p.responded && now-p.respondedAt <= timeout && !p.lostLog
}

// reportedState returns the state for Status. A member whose appends are in doubt counts as being probed.
func (p *progress) reportedState() ProgressState {
	isInDoubt := p.lossReported || p.disconnected
	if p.state == ProgressStream && isInDoubt {
		return ProgressProbe
	}
	return p.state
}

// awaitsAnswer reports whether an append is unanswered.
func (p *progress) awaitsAnswer() bool { return p.probeSent || len(p.inflight) > 0 }

// lastSent returns the last entry of the latest append, while awaitsAnswer is true.
func (p *progress) lastSent() Index {
	if p.probeSent {
		return p.probe.next - 1
	}
	return p.next - 1
}

// windowBytes returns the limit on the bytes in flight.
func (p *progress) windowBytes(c *Config) int {
	if p.window == 0 {
		return c.InflightBytesMax
	}
	return min(p.window, c.InflightBytesMax)
}

// messageBytes returns the limit on the size of the next append.
func (p *progress) messageBytes(c *Config) int { return min(c.MessageBytesMax, p.windowBytes(c)) }

// isWindowFull reports whether no entries may follow the appends in flight.
func (p *progress) isWindowFull(c *Config) bool {
	return p.lossReported || len(p.inflight) >= c.InflightMessagesMax || p.inflightBytes >= p.windowBytes(c)
}

// isCheckDue reports whether the leader must ask if its unanswered appends have arrived. It asks at once after a reported
// loss. Otherwise it waits, and doubles the wait each time, because the appends are probably only slow.
func (p *progress) isCheckDue(now time.Duration, c *Config) bool {
	if p.lossReported && p.checks == 0 {
		return !p.disconnected
	}
	wait := stallHeartbeats * c.HeartbeatInterval << min(p.checks, checkDoublingsMax)
	return p.awaitsAnswer() && now-max(p.progressedAt, p.checkedAt) > wait
}

const (
	// stallHeartbeats is the number of heartbeat intervals after which a small request without an answer is repeated.
	stallHeartbeats   = 4
	checkDoublingsMax = 2
)
