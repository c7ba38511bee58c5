package raft

import "time"

// The election timeout in force is the configured one, unless the network or the disks are too slow for it
// (design/consensus.md#timeouts). A leader measures its members and passes the result on in its heartbeats. A server
// without a leader measures the answers to its pre-votes. Only answers count, so a dead or unreachable server raises nothing.
//
// Promises and leases always use the configured minimum, because a restart forgets what was measured.

const (
	// RaisedTimeoutMax is the longest ElectionTimeoutMin that measurements can cause.
	RaisedTimeoutMax = 10 * time.Second
	// CongestionGrace is how long a report of congestion postpones a timer.
	CongestionGrace = time.Second
	// CongestionMax is the longest silence that congestion explains. Reports describe a server, whose replica of this
	// group may have stopped.
	CongestionMax = 3 * time.Minute
	// congestionMemory is how long a link that was congested gets CongestionGrace without a new report. The next burst may
	// fill its queue with bytes for others, of which this peer sees nothing.
	congestionMemory = 30 * time.Second
)

// NeededTimeout returns the ElectionTimeoutMin that elections need. A vote takes a round trip and two syncs in a row,
// the candidate's and the voter's. Twice that allows for syncs that are already running, and makes split votes rare.
func NeededTimeout(roundTrip, sync time.Duration) time.Duration {
	return min(2*(min(roundTrip, RaisedTimeoutMax)+2*min(sync, RaisedTimeoutMax)), RaisedTimeoutMax)
}

// delaySamples estimates a delay as the median of its last three samples, so that a single stall does not count.
type delaySamples [3]time.Duration

func (d *delaySamples) add(sample time.Duration) { *d = delaySamples{d[1], d[2], max(sample, 1)} }

func (d *delaySamples) latest() time.Duration { return d[2] }

// median returns the estimate, which is zero until there are two samples.
func (d *delaySamples) median() time.Duration {
	return max(min(d[0], d[1]), min(max(d[0], d[1]), d[2]))
}

// measuredDelays is what a Node knows about the speed of its group.
type measuredDelays struct {
	sync delaySamples // sync measures this server's saves.
	// longestSync is the longest wait for a save since the last sample, and sampledSeq is the last save issued before it.
	longestSync time.Duration
	sampledSeq  SaveSeq
	// needed is the ElectionTimeoutMin that the other servers need, and source is the server that it was learned from.
	needed time.Duration
	source ServerID
	// network is like needed, but leaves out the disks. It is enough to tell whether a server is silent, because heartbeats
	// wait for no disk. Only new saves change a disk's figure, so in an idle group that figure may be long out of date.
	network time.Duration
	// validFrom is when this process started or was last paused. Answers to earlier requests do not measure the network.
	validFrom time.Duration
}

// ElectionTimeouts returns the bounds of the election timeout in force. They are those of the Config, or longer if the
// measured round trips and syncs need it.
func (n *Node) ElectionTimeouts() (minimum, maximum time.Duration) {
	return n.timeoutsFor(0)
}

// timeoutsFor returns the bounds of the election timeout in force, with a minimum of at least needed.
func (n *Node) timeoutsFor(needed time.Duration) (minimum, maximum time.Duration) {
	return n.config.raisedTo(max(needed, n.delays.needed, NeededTimeout(0, n.delays.sync.median())))
}

// timerBounds returns the bounds of the election timer, of the refusal of votes and of a leader's check of its quorum.
// While a leader is established, these only watch for silence.
func (n *Node) timerBounds() (minimum, maximum time.Duration) {
	isUnconfirmedLeader := n.role == RoleLeader && n.leadership.confirmedRound == 0
	if n.leader == (peer{}) || isUnconfirmedLeader {
		return n.ElectionTimeouts()
	}
	if n.wasCongested(n.election.postponedUntil) {
		return n.config.raisedTo(max(n.delays.network, CongestionGrace))
	}
	return n.config.raisedTo(n.delays.network)
}

// wasCongested reports whether congestion that postponed a timer until the given time, or zero, is still remembered.
func (n *Node) wasCongested(until time.Duration) bool {
	return until != 0 && n.clock.now < until+congestionMemory
}

// quorumTimeout returns how long a leader stays without an answer from a quorum.
func (n *Node) quorumTimeout() time.Duration {
	_, maximum := n.timerBounds()
	return maximum
}

// silenceTimeout returns how long a member may be silent before it counts as unreachable.
func (n *Node) silenceTimeout(p *progress) time.Duration {
	_, maximum := n.config.raisedTo(max(n.delays.network, p.networkTimeout()))
	return maximum
}

// raisedTo returns the bounds of the election timeout, with a minimum of at least needed.
func (c *Config) raisedTo(needed time.Duration) (minimum, maximum time.Duration) {
	if needed <= c.ElectionTimeoutMin {
		return c.ElectionTimeoutMin, c.ElectionTimeoutMax
	}
	return needed, max(2*needed, c.ElectionTimeoutMax)
}

// hangTimeout returns how long the state machine may execute nothing. It may be waiting for the same disk as the log.
func (n *Node) hangTimeout() time.Duration {
	_, maximum := n.config.raisedTo(NeededTimeout(0, n.delays.sync.median()))
	return maximum
}

func (n *Node) timeoutMin() time.Duration {
	minimum, _ := n.timeoutsFor(0)
	return minimum
}

func (n *Node) timeoutMax() time.Duration {
	_, maximum := n.timeoutsFor(0)
	return maximum
}

// memberTimeoutMin is timeoutMin for what involves one member, which may be slower than the quorum.
func (n *Node) memberTimeoutMin(p *progress) time.Duration {
	minimum, _ := n.timeoutsFor(p.neededTimeout())
	return minimum
}

// memberTimeoutMax is timeoutMax for what involves one member.
func (n *Node) memberTimeoutMax(p *progress) time.Duration {
	_, maximum := n.timeoutsFor(p.neededTimeout())
	return maximum
}

func (p *progress) neededTimeout() time.Duration { return NeededTimeout(p.roundTrip.median(), p.sync) }

func (p *progress) networkTimeout() time.Duration { return NeededTimeout(p.roundTrip.median(), 0) }

// announce returns the value of Message.neededTimeout in a request whose receiver needs the given timeout.
func (n *Node) announce(needed time.Duration) time.Duration {
	if needed <= n.config.ElectionTimeoutMin {
		return 0
	}
	return needed
}

// learnTimeout records the timeouts that another server needs, and applies them to the running election timer.
func (n *Node) learnTimeout(source ServerID, needed, network time.Duration) {
	before := n.randomTimeout()
	n.delays.needed, n.delays.source = min(max(needed, 0), RaisedTimeoutMax), source
	n.delays.network = min(network, n.delays.needed)
	n.adjustElectionTimer(before)
}

// recordSync records how long the disk took to complete a save, and applies that to the running election timer. Saves that
// share a sync complete together, so all but the first seem to take no time. A sample is therefore the longest wait until
// a save completes that was issued after the previous sample.
func (n *Node) recordSync(seq SaveSeq, took time.Duration) {
	d := &n.delays
	d.longestSync = max(d.longestSync, took)
	if seq <= d.sampledSeq {
		return
	}
	before := n.randomTimeout()
	d.sync.add(d.longestSync)
	d.longestSync, d.sampledSeq = 0, n.saves.lastIssued
	n.adjustElectionTimer(before)
}

// adjustElectionTimer moves the end of a running election timer whose length was before. A timer that becomes shorter
// ends no earlier than now, because a Deadline in the past would look like a pause.
func (n *Node) adjustElectionTimer(before time.Duration) {
	if e := &n.election; e.timeoutAt > n.clock.now {
		e.timeoutAt = max(n.clock.now, e.timeoutAt+n.randomTimeout()-before)
	}
}

// measurePreVote learns from a granted pre-vote. The slowest voter counts, because the election may
// need its vote. Its latest answer replaces its earlier ones, which may have waited during a pause.
func (n *Node) measurePreVote(now time.Duration, m *Message) {
	askedAt := m.askedAt()
	if m.Reject || n.leader != (peer{}) {
		return
	}
	// A request from before the last start or pause of this process does not measure the network.
	isTimeValid := askedAt != 0 && n.delays.validFrom <= askedAt && askedAt <= now
	if !isTimeValid {
		return
	}
	needed := NeededTimeout(now-askedAt, max(m.syncTime(), n.delays.sync.median()))
	// An answer for an earlier election raises nothing: that election did not need it, and no later answer may replace it.
	raises := needed > n.delays.needed && m.Term == n.hardState.Term+1
	lowers := needed < n.delays.needed && m.From == n.delays.source
	if raises || lowers {
		n.learnTimeout(m.From, needed, NeededTimeout(now-askedAt, 0))
	}
}

// measureMember learns from a heartbeat response. The leader times one round at a time for each member.
func (n *Node) measureMember(p *progress, m *Message) {
	p.sync = m.syncTime()
	if p.timedRound == 0 || m.Round < p.timedRound {
		return
	}
	if m.Round == p.timedRound { // Otherwise that heartbeat or its response was lost.
		p.roundTrip.add(n.clock.now - p.timedAt)
		p.measuredAt = n.clock.now
	}
	p.timedRound = 0
}

// RaiseRoundTrip tells a leader that messages to a member and back take at least this long. A server that measures its
// links for all groups calls it, because a leader that was quiet has not noticed a queue that other groups have filled.
func (n *Node) RaiseRoundTrip(id ServerID, store StoreID, roundTrip time.Duration) {
	if p := n.leadership.progressOf(id, store); p != nil && roundTrip > p.roundTrip.median() {
		p.roundTrip = delaySamples{roundTrip, roundTrip, roundTrip}
		n.updateNeededTimeout()
	}
}

// updateNeededTimeout sets a leader's timeouts to what the fastest reachable quorum needs. A distant minority therefore
// does not delay a failover. If an election needs one of its votes, the pre-vote shows that.
func (n *Node) updateNeededTimeout() {
	if needed := n.quorumNeeds((*progress).neededTimeout); needed != Never {
		n.delays.needed, n.delays.source = needed, n.config.ID
		n.delays.network = n.quorumNeeds((*progress).networkTimeout)
	}
}

// quorumNeeds returns the shortest timeout that is enough for a quorum of measured and reachable voters, or Never.
func (n *Node) quorumNeeds(timeout func(*progress) time.Duration) time.Duration {
	return Never - time.Duration(n.quorum().majorityValue(func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(Never)
		}
		p := n.leadership.progressOf(m.ID, m.Store)
		if p == nil || p.roundTrip.median() == 0 {
			return 0
		}
		// Do not use isReachable, which depends on the result.
		if n.clock.now-p.respondedAt >= max(n.config.ElectionTimeoutMax, p.networkTimeout()) {
			return 0
		}
		return uint64(Never - timeout(p))
	}))
}

// Congested reports that at the time at, large messages were moving between this server and a peer, while small ones
// waited behind them. That postpones a follower's election timer and its votes, and a leader's check of its quorum. It confirms no
// round, read or lease.
func (n *Node) Congested(now, at time.Duration, id ServerID, store StoreID) {
	if !n.beginInput(now) {
		return
	}
	followsPeer := n.role == RoleFollower && n.leader == peer{id, store}
	if e := &n.election; followsPeer && at-e.leaderMessageAt < CongestionMax {
		minimum, _ := n.timerBounds()
		e.postponedUntil = at + CongestionGrace + n.randomTimeout() - minimum
	}
	if p := n.leadership.progressOf(id, store); p != nil && at-max(p.answeredAt, p.addedAt) < CongestionMax {
		p.respondedAt, p.congestedUntil = max(p.respondedAt, at), at+CongestionGrace
		p.recordArrival(at)
	}
}

// AwaitsLeader reports whether congestion explains why this follower receives no messages from its leader.
func (n *Node) AwaitsLeader(now time.Duration) bool { return now < n.election.postponedUntil }

// lastQuorumContact returns the latest time at which a quorum was known to receive this leader's messages.
func (n *Node) lastQuorumContact() time.Duration {
	return time.Duration(n.quorum().majorityValue(func(m Member) uint64 {
		if n.isSelf(m) {
			return uint64(n.clock.now)
		}
		switch p := n.leadership.progressOf(m.ID, m.Store); {
		case p == nil || p.lostLog:
			return 0
		case n.wasCongested(p.congestedUntil):
			return uint64(min(n.clock.now, max(p.answeredAt+CongestionGrace, p.congestedUntil)))
		default:
			return uint64(max(0, p.answeredAt))
		}
	}))
}
