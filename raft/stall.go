package raft

import (
	"slices"
	"time"
)

// A member is stalled if it answers heartbeats, but its entries do not arrive, for example because large packets are
// dropped. Time alone cannot tell that from a narrow link, on which one append takes many seconds. But a narrow link
// loses nothing, so the leader counts losses (design/consensus.md#slow-links).

const (
	// stallLosses is the number of losses without an arrival after which a member is stalled.
	stallLosses = 3
	// lossGapMin is the least time between two losses that count. One broken connection causes many reports.
	lossGapMin = 4 * time.Second
	// arrivalWaitMax is how long an append may take if no loss is known. At 1 Mbit/s, it suffices for all that a server
	// has in flight by default.
	arrivalWaitMax = 5 * time.Minute
)

// delivery is what a leader knows about the arrival of its appends at one member.
type delivery struct {
	arrivedAt time.Duration // arrivedAt is the time of the last sign that bytes of entries arrive.
	losses    int           // losses counts the losses since then, the last at lostAt.
	lostAt    time.Duration
}

func (p *progress) recordArrival(at time.Duration) { p.delivery = delivery{arrivedAt: at} }

// recordLoss records that unanswered appends may be lost. That says nothing new about a member that does not answer.
func (n *Node) recordLoss(p *progress) {
	d, now := &p.delivery, n.clock.now
	if !p.awaitsAnswer() || !n.isReachable(p.member) {
		return
	}
	if d.losses == 0 || now-d.lostAt >= max(lossGapMin, n.silenceTimeout(p)) {
		d.losses++
		d.lostAt = now
	}
}

func (n *Node) isStalled(p *progress) bool {
	if p.state == ProgressSnapshot || p.match == n.terms.last() {
		return false
	}
	overdue := p.awaitsAnswer() && n.clock.now-max(p.progressedAt, p.delivery.arrivedAt) >= arrivalWaitMax
	return overdue || p.delivery.losses >= stallLosses
}

// isLeaderStalled reports whether this leader's entries reach no quorum, while the other voters could do without it.
func (n *Node) isLeaderStalled() bool {
	receives := func(m Member) bool {
		if n.isSelf(m) {
			return true
		}
		return n.isReachable(m) && !n.isStalled(n.leadership.progressOf(m.ID, m.Store))
	}
	if n.commit == n.terms.last() || n.quorum().isReached(receives) {
		return false
	}
	canLead := func(p *progress) bool { return n.isEligibleSuccessor(p) && n.isReachable(p.member) }
	return slices.ContainsFunc(n.leadership.progress, canLead) &&
		n.quorum().isReached(func(m Member) bool { return !n.isSelf(m) && n.isReachable(m) })
}
