package raft

import "time"

// A follower that learns that its leader's process has ended need not wait for its timer (design/consensus.md#early-elections).
// The report may be false. So an election still needs the pre-votes of a quorum, and promises for leases stay in force.

// earlyCampaign schedules the attempts before the election timeout. Restarting the election timer cancels them.
type earlyCampaign struct {
	at  time.Duration // at is the time of the next attempt.
	gap time.Duration // gap is the time from that attempt to the one after it, or zero if none is scheduled.
}

func (e earlyCampaign) isScheduled() bool { return e.gap != 0 }

// earlyStepsPerHeartbeat is the number of voters that can take their turns within one heartbeat interval.
const earlyStepsPerHeartbeat = 12

// PeerGone reports that the process of a peer has probably ended. If that peer is the leader, this server forgets it, and
// asks for pre-votes before its election timer expires. A false report is safe.
func (n *Node) PeerGone(now time.Duration, id ServerID, store StoreID) {
	if !n.beginInput(now) {
		return
	}
	isLeaderGone := id != 0 && n.leader == peer{id, store}
	if n.role != RoleFollower || !isLeaderGone {
		return
	}
	n.wake()
	e, now := &n.election, n.clock.now
	n.followNobody(now)
	e.leaderConfirmed, e.leaderMessageAt = false, 0

	// The voters take turns in the order of their rank, so that they rarely split the vote.
	step := max(n.config.HeartbeatInterval/earlyStepsPerHeartbeat, n.delays.network, 1)
	e.early = earlyCampaign{at: now, gap: step}
	if n.hasActivePromise(now) {
		e.early.at = n.promiseEnd()
	}
	for _, v := range n.membership().Voters {
		if v.ID == id || n.isSelf(v) {
			continue
		}
		e.early.gap += step
		if n.ranksBelow(v.ID) {
			e.early.at += step
		}
	}
}

// ranksBelow reports whether another voter's turn comes before this server's.
func (n *Node) ranksBelow(id ServerID) bool {
	own, other := n.rank(n.config.ID), n.rank(id)
	if own != other {
		return own < other
	}
	return id < n.config.ID
}

// campaignEarly makes one attempt, and schedules the next, because the other voters may get their reports a little later.
func (n *Node) campaignEarly(now time.Duration) {
	e := &n.election
	timeoutAt, executed, gap := e.timeoutAt, e.executedAtTimerStart, e.early.gap
	if n.executedIndex() >= n.commit { // A server with a backlog lets the others go first.
		n.startPreVote(now)
	}
	if n.role == RoleFollower || n.role == RolePreCandidate {
		e.timeoutAt, e.executedAtTimerStart = timeoutAt, executed
		e.early = earlyCampaign{at: now + gap, gap: 2 * gap}
	}
}
