package raft

import "time"

// A witness is an ordinary voter that executes nothing (Config.Witness, design/members.md#witnesses). The other voters
// are *full*. The witness may be the only running server with an acknowledged entry, so it can be elected. It then
// accepts no requests, passes on its log or its snapshot, and transfers leadership to a full voter.

// witnessCampaignTimeouts is the number of election timeouts without a leader after which a witness starts an election
// unasked. The full voter that needs it may start no elections, or may not know yet that the witness is a member.
const witnessCampaignTimeouts = 4

// WantSnapshot makes a witness ask the leader for a snapshot that covers at least the given index, because it cannot take
// one itself. The request ends when such a snapshot is installed, or with a call whose index is zero.
func (n *Node) WantSnapshot(index Index) { n.wantedSnapshot = index }

// acceptsRequests reports whether this server is a leader that takes proposals and membership changes.
func (n *Node) acceptsRequests() bool { return n.role == RoleLeader && !n.config.Witness }

// mayCampaignAsWitness reports whether a witness has waited long enough for a full voter to be elected.
func (n *Node) mayCampaignAsWitness() bool {
	return n.candidacy() == CandidacyWitness && n.election.leaderlessTimeouts >= witnessCampaignTimeouts && !n.isStorageHung()
}

// campaignAfterRefusal ends the wait of a witness whose log makes it refuse a full voter's pre-vote request.
func (n *Node) campaignAfterRefusal(now time.Duration, m *Message) {
	if n.candidacy() != CandidacyWitness {
		return
	}
	isCandidateOrLeader := n.role == RoleCandidate || n.role == RoleLeader
	if isCandidateOrLeader || n.keepsLeader(now, m) {
		return
	}
	isFromFullVoter := !m.FromWitness && n.membership().IsVoter(m.From, m.FromStore)
	if !isFromFullVoter || n.isLogUpToDate(m.LastIndex, m.LastTerm) {
		return
	}
	e := &n.election
	e.leaderlessTimeouts = max(e.leaderlessTimeouts, witnessCampaignTimeouts)
	// Leave a new leader, or the candidate that has this server's vote, the time to confirm its first round.
	minimum, _ := n.timerBounds()
	e.timeoutAt = min(e.timeoutAt, max(now, e.leaderMessageAt+minimum, e.votedAt+minimum))
}

// isWitnessLeaderIdle reports whether a witness must step down, because no full voter makes progress under it.
func (n *Node) isWitnessLeaderIdle() bool {
	if !n.config.Witness || n.wasJustElected() {
		return false
	}
	for _, p := range n.leadership.progress {
		isFullVoter := !p.witness && n.membership().IsVoter(p.member.ID, p.member.Store)
		advances := n.isDownloading(p) || n.isRecentProgress(max(p.advancedAt, p.appliedAt))
		if isFullVoter && advances && n.isReachable(p.member) {
			return false
		}
	}
	return true
}

// offerToWitness offers the snapshot that a witness's heartbeat response asks for, once the leader has it. The witness
// keeps receiving entries meanwhile.
func (n *Node) offerToWitness(p *progress, m *Message) {
	canMeetRequest := m.WitnessNeeds() != 0 && m.WitnessNeeds() <= n.snapshot.Index
	if !canMeetRequest || p.state == ProgressSnapshot { // In that state, the witness gets an offer anyway.
		return
	}
	meta := n.requestedSnapshot(p)
	if meta.Index < m.WitnessNeeds() { // The witness has restarted during a download, and no longer wants that snapshot.
		meta = n.snapshot
	}
	n.sendOffer(p, meta)
}

// wantsSnapshot reports whether meta satisfies the request of WantSnapshot.
func (n *Node) wantsSnapshot(meta SnapshotMeta) bool {
	return n.wantedSnapshot != 0 && meta.Index >= max(n.wantedSnapshot, n.snapshot.Index)
}

// keepsAsWitness reports whether a fetched snapshot becomes a witness's pointer, even if the log covers it. A leader
// leaves its pointer alone, because its offers refer to it.
func (n *Node) keepsAsWitness(meta SnapshotMeta) bool {
	if !n.config.Witness || n.role == RoleLeader {
		return false
	}
	isNewer := meta.Index > n.snapshot.Index
	// A requested snapshot may have the pointer's own index, but never a lower one. Installing it ends the request.
	isRequested := n.wantsSnapshot(meta)
	return isNewer || isRequested
}
