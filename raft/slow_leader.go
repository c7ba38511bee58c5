package raft

import (
	"slices"
	"time"
)

// A leader whose own link is slow would raise the election timeout to fit itself, and stay. It cannot tell that from a
// network that is slow for all, so its server asks the other voters for their round trips (design/consensus.md#bad-links).

const (
	// slowRoundTripMin is the least value of SlowRoundTrip, however short the configured timeouts are.
	slowRoundTripMin = 100 * time.Millisecond
	// slowLeaderWait is how long a leader must be slow before it seeks a successor, and the time between two attempts.
	slowLeaderWait = 10 * time.Second
	// slowLeaderMemory is how long a quiet leader, which measures nothing, remembers that it was slow.
	slowLeaderMemory = time.Minute
	// A successor must be successorSpeedup times as fast as the leader. A member is distant if it is distantSlowdown times
	// as slow as the leader's quorum. The gap between the two keeps leadership from going back and forth.
	successorSpeedup = 4
	distantSlowdown  = 2
	// narrowByteTime is the time of one byte on a link of 1 Mbit/s.
	narrowByteTime = 8 * time.Microsecond

	// A server that has given up leadership because of its link declines it for declineMin. That time doubles, up to
	// declineMax, if it happens again within declineMax after the end of the last time.
	declineMin = 30 * time.Second
	declineMax = 16 * time.Minute
)

// slowPeriod is a time in which every measurement has shown that this leader is slow. It is zero if the last one has not.
type slowPeriod struct {
	roundTrip  time.Duration // roundTrip is the latest round trip to a quorum, without the server's own queues.
	measuredAt time.Duration
	seekAt     time.Duration // seekAt is when the leader next seeks a successor.
	sought     bool
}

// declinePeriod is a time in which a server wants no leadership by preference.
type declinePeriod struct{ until, length time.Duration }

// SlowRoundTrip returns the round trip above which a member can count as distant (ProgressStatus.Distant).
func (n *Node) SlowRoundTrip() time.Duration {
	return max(n.config.ElectionTimeoutMin, slowRoundTripMin)
}

// hasFreshRoundTrip reports whether a member's round trip is known. A measurement expires, for example in a quiet group.
func (n *Node) hasFreshRoundTrip(p *progress) bool {
	return p.measuredAt != 0 && n.clock.now-p.measuredAt < n.silenceTimeout(p)
}

// quorumRoundTrip returns the latest round trip to the fastest quorum among the members that count, or Never.
func (n *Node) quorumRoundTrip(counts func(*progress) bool) time.Duration {
	return Never - time.Duration(n.quorum().majorityValue(func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(Never)
		}
		if p := n.leadership.progressOf(m.ID, m.Store); p != nil && p.measuredAt != 0 && counts(p) {
			return uint64(Never - p.roundTrip.latest())
		}
		return 0
	}))
}

// isDistant reports whether a member is so far from this leader's quorum that it would be a slow leader. Any two quorums
// overlap, so the member need not measure anything itself.
func (n *Node) isDistant(p *progress) bool {
	roundTrip := max(p.roundTrip.median(), p.roundTrip.latest())
	return roundTrip > n.SlowRoundTrip() && roundTrip/distantSlowdown > n.quorumRoundTrip(n.isConnected)
}

// ownQueueTime returns how much of a round trip this server's own traffic may explain. A successor would inherit that.
func (n *Node) ownQueueTime(otherBytes int) time.Duration {
	bytes := otherBytes
	for _, p := range n.leadership.progress {
		measuredInCongestion := n.hasFreshRoundTrip(p) && p.congestedUntil != 0 && p.measuredAt-p.roundTrip.latest() < p.congestedUntil
		isCongested := n.clock.now < p.congestedUntil
		fetchesSnapshot := p.state == ProgressSnapshot && n.isDownloading(p)
		if isCongested || measuredInCongestion || fetchesSnapshot {
			return Never
		}
		bytes += n.Inflight(p.member.ID, p.member.Store)
	}
	return time.Duration(bytes) * narrowByteTime
}

// SeekSuccessor reports whether this leader has been slow for so long that its server should now ask the other voters for
// their round trips, and pass the answers to OfferSuccessor. Call it in each turn of a leader. otherBytes is what the
// server's other groups have in flight to the members.
func (n *Node) SeekSuccessor(otherBytes int) bool {
	s, now := &n.leadership.slow, n.clock.now
	isSlow := func(p *progress) bool { return p.roundTrip.latest() > n.SlowRoundTrip() }
	if !n.acceptsRequests() || !slices.ContainsFunc(n.leadership.progress, isSlow) {
		*s = slowPeriod{}
		return false
	}
	roundTrip := n.quorumRoundTrip(n.hasFreshRoundTrip)
	// A quiet leader measures only the members that are awake. Those that sleep may still form a fast quorum with it.
	mayAnswer := func(p *progress) bool { return p.asleep || n.isReachable(p.member) }
	if roundTrip == Never || n.quorumRoundTrip(mayAnswer) < roundTrip {
		return false
	}
	roundTrip -= n.ownQueueTime(otherBytes)
	if roundTrip <= n.SlowRoundTrip()*3/2 { // The margin ensures that the successor finds this server distant.
		*s = slowPeriod{}
		return false
	}
	if s.roundTrip == 0 || now-s.measuredAt > slowLeaderMemory {
		*s = slowPeriod{seekAt: now + slowLeaderWait}
	}
	s.roundTrip, s.measuredAt = roundTrip, now
	if now < s.seekAt {
		return false
	}
	s.seekAt, s.sought = now+slowLeaderWait, true
	return true
}

// OfferSuccessor reports a member's round trip to a majority of the voters, which it has measured since SeekSuccessor last
// returned true. A leader that is still slow transfers leadership to the member, if that is much faster and ready.
func (n *Node) OfferSuccessor(now time.Duration, id ServerID, store StoreID, roundTrip time.Duration) {
	l := &n.leadership
	if !n.beginInput(now) {
		return
	}
	awaitsOffers := l.slow.sought && now < l.slow.seekAt
	if !awaitsOffers || n.isTransferringLeadership() || !n.isMembershipSettled() {
		return
	}
	p := l.progressOf(id, store)
	if p == nil || !n.canTakeOver(p) || n.declines(p) {
		return
	}
	slowerDisk := max(0, p.sync-n.delays.sync.median())
	if roundTrip <= l.slow.roundTrip/successorSpeedup-slowerDisk {
		n.declineLeadership()
		n.beginTransfer(transfer{target: peer{id, store}, targetFixed: true, reason: "the successor reaches a quorum much faster"})
	}
}

// declineLeadership begins a declinePeriod. Some faults show only while a server leads, so no measurement could keep
// leadership from returning at once.
func (n *Node) declineLeadership() {
	d, now := &n.decline, n.clock.now
	switch {
	case d.length == 0 || now-d.until > declineMax:
		d.length = declineMin
	case now >= d.until:
		d.length = min(2*d.length, declineMax)
	}
	d.until = now + d.length
}

// DeclinesUntil returns until when this server declines leadership, because it has given it up for a slow or faulty
// link. Its server should report that to the leader, which calls Declined. Elections and requested transfers ignore it.
func (n *Node) DeclinesUntil() time.Duration { return n.decline.until }

// Declined tells a leader for how much longer a member declines leadership.
func (n *Node) Declined(now time.Duration, id ServerID, store StoreID, remaining time.Duration) {
	if !n.beginInput(now) {
		return
	}
	if p := n.leadership.progressOf(id, store); p != nil {
		p.declinesUntil = now + min(remaining, declineMax)
	}
}

func (n *Node) declines(p *progress) bool { return n.clock.now < p.declinesUntil }
