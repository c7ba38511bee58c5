package raft

import "time"

// A server with many groups limits how many of them campaign or bootstrap at once, and spreads their leaders (decision
// 82).

// CampaignDue reports whether Tick would now ask for pre-votes or send bootstrap requests.
func (n *Node) CampaignDue(now time.Duration) bool {
	switch {
	case n.fault != nil || n.role == RoleLeader || n.quiet.on:
		return false
	case !n.bootstrapped:
		return now >= n.bootstrap.retryAt && (!n.bootstrap.record.IsZero() || len(n.config.Founders) > 0)
	}
	return now >= n.election.timeoutAt && (n.canCampaign() || n.mayCampaignStateless() || n.needsRemovalProbe())
}

// HoldCampaign postpones the campaign that is due, until it is called with false. The Node forgets its leader, but
// still votes and answers bootstrap requests.
func (n *Node) HoldCampaign(hold bool) {
	if n.election.held = hold; hold {
		n.leader = peer{}
	}
}

// HasSavedBootstrap reports whether this server's bootstrap record, complete or not, is durable.
func (n *Node) HasSavedBootstrap() bool {
	return !n.bootstrap.record.IsZero() && n.saves.pendingSeq(n.saves.bootstrapSeq) == 0
}

// Campaigning reports whether this server still looks for a leader, or is one that has not committed an entry yet.
func (n *Node) Campaigning() bool {
	if n.role == RoleLeader {
		return !n.ownTermCommitted()
	}
	return n.leader == peer{}
}

// Prospects reports whether the voters whose links are not down form a quorum, and whether this server has the highest
// rank among them.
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

// rank orders the servers differently in each group. In the default group all have the same rank.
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

// SetStorageHung tells the Node whether a write of another group to the same log does not return. The Node then acts as
// if its own did not.
func (n *Node) SetStorageHung(hung bool) { n.saves.othersHung = hung }
