package raft

import "time"

// A server with many groups limits how many of them campaign or bootstrap at once, and spreads their leaders
// (design/server.md#slots).

// CampaignDue reports whether Tick would now ask for pre-votes or send bootstrap requests.
func (n *Node) CampaignDue(now time.Duration) bool {
	switch {
	case n.fault != nil || n.role == RoleLeader || n.quiet.on:
		return false
	case !n.bootstrapped:
		waitsToJoin := n.bootstrap.record.IsZero() && len(n.config.Founders) == 0
		return now >= n.bootstrap.retryAt && !waitsToJoin
	case now < n.electionDueAt():
		return false
	}
	return n.canCampaign() || n.mayCampaignStateless() || n.needsRemovalProbe()
}

// HoldCampaign postpones an election that is due if hold is true, and allows it again if hold is false. Meanwhile the
// Node forgets its leader, but still votes and answers bootstrap requests.
func (n *Node) HoldCampaign(hold bool) {
	n.election.held = hold
	if hold {
		n.leader = peer{}
	}
}

// HasSavedBootstrap reports whether this server's bootstrap record, complete or not, is durable.
func (n *Node) HasSavedBootstrap() bool {
	return !n.bootstrap.record.IsZero() && n.saves.pendingSeq(n.saves.bootstrapSeq) == 0
}

// Campaigning reports whether this server knows no leader, or is a leader that has not committed an entry in its term yet.
func (n *Node) Campaigning() bool {
	if n.role == RoleLeader {
		return !n.ownTermCommitted()
	}
	return n.leader == peer{}
}

// Prospects estimates whether an election is worth starting. quorum is true if the voters whose links are not down form a
// quorum. first is true if this server is the preferred candidate among them.
func (n *Node) Prospects(link func(Member) LinkState) (quorum, first bool) {
	if !n.bootstrapped {
		return true, false
	}
	first = true
	quorum = n.quorum().isReached(func(m Member) bool {
		if !n.isSelf(m) && link(m) == LinkDown {
			return false
		}
		first = first && n.rank(m.ID) <= n.rank(n.config.ID)
		return true
	})
	return quorum, first
}

// rank returns how strongly a server is preferred as a candidate. The order of the servers differs from group to group,
// which spreads the leaders. In the default group, all servers have the same rank.
func (n *Node) rank(id ServerID) uint64 {
	if n.config.Group == DefaultGroup {
		return 0
	}
	return mix64(mix64(uint64(n.config.Group)) + uint64(id))
}

// firstLeader returns the initial member that starts the first election.
func (n *Node) firstLeader(voters []Member) ServerID {
	best := voters[0].ID
	for _, v := range voters[1:] {
		if n.rank(v.ID) > n.rank(best) {
			best = v.ID
		}
	}
	return best
}

// SetBusy tells the Node whether other groups wait for the processor. A busy leader that sends entries sends fewer
// heartbeats, and sends them together with entries. It also waits longer before it repeats an unanswered heartbeat round.
func (n *Node) SetBusy(busy bool) { n.busy = busy }

// HeartbeatGapMax returns the longest interval between a leader's heartbeats, unless the group is quiet.
func (n *Node) HeartbeatGapMax() time.Duration {
	return min(3*n.config.HeartbeatInterval, n.config.ElectionTimeoutMin/2)
}

// startPacedRound is like startRound, but sends heartbeats less often. A busy leader uses it after appending entries,
// which restart the followers' timers anyway. Some heartbeats remain, because only they prove that the leader has a
// quorum.
func (n *Node) startPacedRound() {
	l, now, interval := &n.leadership, n.clock.now, n.config.HeartbeatInterval
	l.heartbeatDue = now+interval >= l.roundAt+n.HeartbeatGapMax()
	n.startRound()
	l.nextHeartbeatAt = n.onGrid(min(now+2*interval, l.roundAt+n.HeartbeatGapMax()))
}

// mayPaceRound reports whether a busy leader may delay its heartbeats. It may if this turn has appended entries that can
// be sent to every connected member immediately.
func (n *Node) mayPaceRound() bool {
	l := &n.leadership
	if !n.busy || len(n.openSave.Blocks) == 0 {
		return false
	}
	awaitsConfirmation := l.confirmedRound < l.round
	if l.heartbeatDue || awaitsConfirmation || l.transfer != nil {
		return false
	}
	for _, p := range l.progress {
		if !p.disconnected && !n.takesNewEntries(p) {
			return false
		}
	}
	return true
}

// takesNewEntries reports whether this turn sends entries to a member.
func (n *Node) takesNewEntries(p *progress) bool {
	isCached := p.next >= n.cacheFirst // Older entries must first be read from the log.
	if p.state != ProgressStream || !isCached {
		return false
	}
	hasEntriesToSend := p.next < n.sendLimit(p)
	return hasEntriesToSend && !p.isWindowFull(&n.config)
}

// gridSteps is the number of times in a heartbeat interval at which a server's additional groups send their heartbeats.
const gridSteps = 4

// onGrid rounds a leader's timer down, so that the heartbeats of many groups share a wake-up and a write.
func (n *Node) onGrid(at time.Duration) time.Duration {
	if n.config.Group == DefaultGroup {
		return at
	}
	return at - at%max(n.config.HeartbeatInterval/gridSteps, 1)
}

// AwaitsAcknowledgement reports whether this leader can neither commit nor answer anything until a follower acknowledges
// entries. Until then, it need not learn that a save has finished or that a heartbeat was answered.
func (n *Node) AwaitsAcknowledgement() bool {
	l := &n.leadership
	if n.role != RoleLeader || n.commit >= n.terms.last() {
		return false
	}
	if len(l.reads) > 0 || l.transfer != nil {
		return false // A heartbeat response can answer a read, or advance a transfer.
	}
	// Test whether the leader's own save could complete a quorum. The leader is the voter for which p is nil.
	return !n.quorum().isReached(func(m Member) bool {
		p := l.progressOf(m.ID, m.Store)
		return p == nil || p.match > n.commit
	})
}

// SetStorageHung tells the Node whether another group's write to the shared log is stuck. If so, the Node acts as if its
// own write were stuck.
func (n *Node) SetStorageHung(hung bool) { n.saves.othersHung = hung }

// SetStorageProgress tells the Node when the shared log has last completed a write of any group. The time that the Node's
// own write has waited behind those does not count as a hang.
func (n *Node) SetStorageProgress(at time.Duration) { n.saves.othersProgressedAt = at }
