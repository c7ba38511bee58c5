package raft

import "time"

// electionState holds the election timer, the votes, and the conditions that prevent a campaign.
type electionState struct {
	randomState uint64
	timeoutAt   time.Duration // timeoutAt is the time at which the election timer expires. See electionDueAt.
	early       earlyCampaign
	// postponedUntil is until when congestion explains the leader's silence, and leaderMessageAt is when that began.
	postponedUntil, leaderMessageAt time.Duration
	held                            bool // held is true while the server postpones an election that is due.
	// pauseGraceUsed is true if the election timer was restarted because the process had been paused, and nothing else has
	// restarted it since.
	pauseGraceUsed bool
	// restoring is true while the state machine is being restored from a snapshot and cannot serve clients.
	restoring    bool
	needSnapshot bool // needSnapshot is true if the state machine cannot be restored from local data.
	quarantined  bool // quarantined is true if the state machine differs from the majority's.
	// installedIndex is the index of the snapshot that was installed after needSnapshot was set, or zero.
	installedIndex Index
	// leaderlessTimeouts counts the election timeouts at which this server was not allowed to campaign. It is reset when a
	// leader shows that it has a quorum.
	leaderlessTimeouts int

	// leaderConfirmedAt is when the leader last reported a newly confirmed round, which proves that it has a quorum.
	// For an election timeout after that, this server grants no vote or pre-vote (dissertation 4.2.3 and 9.6). A leader
	// that can send but not receive confirms no rounds, so it cannot block elections (openraft#2080).
	leaderConfirmedAt time.Duration
	leaderConfirmed   bool
	// promisedAt is when this server last promised to withhold its vote, so that the leader can hold a lease. Unlike the
	// wait after leaderConfirmedAt, the promise survives a new term or a restart (lease.go).
	promisedAt     time.Duration
	promised       bool
	confirmedRound Round // confirmedRound is the latest round that the leader has reported as confirmed in this term.
	// resumedPromiseEnd is set by ResumePromise, and promiseMax by LimitPromises.
	resumedPromiseEnd, promiseMax time.Duration

	leaderCommit         Index // leaderCommit is the highest commit index received from any leader.
	executedAtTimerStart Index // executedAtTimerStart is the last executed entry when the election timer started.
	// campaignDelayed is true if this server has postponed a campaign since the last message from a leader.
	campaignDelayed bool

	votedAt time.Duration // votedAt is when this server last granted its vote.
	// fullPreVote is true once a full voter has granted the current pre-vote. Witnesses alone elect nobody, because they
	// could not transfer leadership.
	fullPreVote bool

	votes         []vote // votes are the responses in the current election or pre-vote.
	previousVotes []vote // previousVotes are the responses in the previous attempt. Only Status uses them.

	askedAt time.Duration // askedAt is when the latest requests were sent.
	doubted []peer        // doubted are the old copies in the current attempt, which may include this server.
}

type vote struct {
	from    ServerID
	store   StoreID
	granted bool
}

func (e *electionState) recordVote(from ServerID, store StoreID, granted bool) {
	for _, v := range e.votes {
		if v.from == from && v.store == store {
			return // Only a voter's first response counts.
		}
	}
	e.votes = append(e.votes, vote{from: from, store: store, granted: granted})
}

// archiveVotes ends the current attempt and keeps its responses for Status.
func (e *electionState) archiveVotes() {
	if len(e.votes) > 0 {
		e.votes, e.previousVotes = e.previousVotes[:0], e.votes
	}
}

func (e *electionState) hasVoted(m Member, granted bool) bool {
	for _, v := range e.votes {
		if m.hasIdentity(v.from, v.store) {
			return v.granted == granted
		}
	}
	return false
}

// restartElectionTimer starts the timer with a new random timeout (dissertation 3.4). The random numbers come from
// SplitMix64.
func (n *Node) restartElectionTimer(now time.Duration) {
	e := &n.election
	e.pauseGraceUsed, e.executedAtTimerStart = false, n.executedIndex()
	e.early = earlyCampaign{}
	e.randomState += 0x9e3779b97f4a7c15
	e.timeoutAt = now + n.randomTimeout()
}

// randomTimeout returns the length of the current election timer, within the bounds that are now in force.
func (n *Node) randomTimeout() time.Duration {
	spread := n.config.ElectionTimeoutMax - n.config.ElectionTimeoutMin
	offset := time.Duration(mix64(n.election.randomState) % uint64(spread))
	minimum, maximum := n.timerBounds()
	if minimum != n.config.ElectionTimeoutMin {
		offset = time.Duration(float64(offset) / float64(spread) * float64(maximum-minimum))
	}
	return minimum + offset
}

// timerEnd returns when the election timer expires.
func (e *electionState) timerEnd() time.Duration { return max(e.timeoutAt, e.postponedUntil) }

// electionDueAt returns when this server may ask for pre-votes. A candidate votes for itself, so it must outwait its
// promise, whatever has set the timer. Only a transfer request starts an election earlier (lease.go).
func (n *Node) electionDueAt() time.Duration {
	e := &n.election
	at := e.timerEnd()
	if e.early.isScheduled() && n.canCampaign() {
		at = min(at, max(e.early.at, n.clock.now))
	}
	if n.hasActivePromise(at) {
		return n.promiseEnd()
	}
	return at
}

// mayLead reports whether this server is a voter, or was a voter before a membership that may still be uncommitted. A
// server that has the entry which removes it may be the only one that can win an election and commit that entry. The
// other old voters may have shorter logs, and the new voters may be too few (dissertation 4.2.2).
func (n *Node) mayLead() bool {
	k := len(n.memberships) - 1
	if n.memberships[k].Membership.IsVoter(n.config.ID, n.config.Store) {
		return true
	}
	mayBeUncommitted := k > 0 && n.memberships[k].Index > n.commit
	return mayBeUncommitted && n.memberships[k-1].Membership.IsVoter(n.config.ID, n.config.Store)
}

// isOnlyMember reports whether this server is the only member of its group and replicates to no other server.
func (n *Node) isOnlyMember() bool {
	m := n.membership()
	isOnlyVoter := len(m.Voters) == 1 && n.isSelf(m.Voters[0])
	// A leader still replicates to a removed member that has not learned of its removal.
	return isOnlyVoter && len(m.Members()) == 1 && len(n.leadership.progress) == 0
}

// hasActiveLeader reports whether the current leader, which may be this server, has recently proved that it has a
// quorum.
func (n *Node) hasActiveLeader(now time.Duration) bool {
	if n.role == RoleLeader {
		return n.hasRecentQuorum(now) || n.hadQuietQuorum(now)
	}
	minimum, _ := n.timerBounds()
	return n.election.leaderConfirmed && now-n.election.leaderConfirmedAt < minimum
}

// keepsLeader reports whether this server must refuse a request for a vote, because it has a leader.
func (n *Node) keepsLeader(now time.Duration, m *Message) bool {
	if n.hasActiveLeader(now) {
		return true // An isolated or removed server must not depose a working leader (dissertation 4.2.3).
	}
	if n.hasActivePromise(now) {
		return true // The leader may hold a lease, and its reads would miss the writes of a new leader.
	}
	// The leader's bytes may reach only this follower, if they fill a link that it shares with the candidate. But a
	// leader that asks for votes itself no longer leads.
	return n.AwaitsLeader(now) && m.sender() != n.leader
}

// isLogUpToDate reports whether a candidate's log is at least as up to date as this server's log (dissertation 3.6.1).
// Each committed entry is on some server of every quorum, so this check keeps a candidate without it from winning.
func (n *Node) isLogUpToDate(lastIndex Index, lastTerm Term) bool {
	if lastTerm != n.terms.lastTerm() {
		return lastTerm > n.terms.lastTerm()
	}
	return lastIndex >= n.terms.last()
}

// becomeFollower makes this server a follower in term, which may be the current term. It discards the state of the
// previous role.
func (n *Node) becomeFollower(now time.Duration, term Term, leader peer) {
	n.quiet.on = false
	if n.role == RoleLeader {
		n.endLeadership(term)
	}
	if term > n.hardState.Term {
		n.setHardState(HardState{Term: term})
		n.election.leaderConfirmed, n.election.confirmedRound = false, 0
		n.pendingAck = nil
	}
	changed := n.role != RoleFollower || n.leader != leader
	if leader != n.leader {
		n.scheduleReadRetry()
		n.election.postponedUntil = 0
	}
	n.role, n.leader = RoleFollower, leader
	n.election.archiveVotes()
	if leader != (peer{}) {
		// A leader is known, so the old responses are no longer of interest.
		n.election.previousVotes = n.election.previousVotes[:0]
	}
	n.restartElectionTimer(now)
	if changed {
		n.trace(Trace{Kind: TraceBecameFollower, Server: leader.id})
	}
}

// stepDown makes this server a follower without changing the term.
func (n *Node) stepDown(now time.Duration, reason string) {
	n.trace(Trace{Kind: TraceSteppedDown, Reason: reason})
	n.becomeFollower(now, n.hardState.Term, peer{})
}

// startPreVote asks the voters whether this server could win an election. It changes neither the term nor the vote
// (dissertation 9.6).
func (n *Node) startPreVote(now time.Duration) {
	n.role, n.leader = RolePreCandidate, peer{}
	n.election.leaderConfirmed = false
	n.trace(Trace{Kind: TraceBecamePreCandidate})
	n.election.fullPreVote = !n.config.Witness
	n.resetVotes(now)
	n.election.recordVote(n.config.ID, n.config.Store, true)
	n.requestVotes(MessagePreVoteRequest, n.hardState.Term+1, false)
	n.countPreVotes(now)
}

// startElection increments the term and requests votes. The requests are held until the new term and the server's own
// vote are durable. Node.Saved then counts that vote.
func (n *Node) startElection(now time.Duration, forced bool) {
	n.role, n.leader = RoleCandidate, peer{}
	n.setHardState(HardState{Term: n.hardState.Term + 1, Vote: n.config.ID, VoteStore: n.config.Store})
	n.election.leaderConfirmed, n.election.confirmedRound = false, 0
	n.pendingAck = nil
	n.trace(Trace{Kind: TraceBecameCandidate})
	n.resetVotes(now)
	n.requestVotes(MessageVoteRequest, n.hardState.Term, forced)
}

func (n *Node) resetVotes(now time.Duration) {
	n.election.archiveVotes()
	n.election.postponedUntil = 0
	n.election.doubted = nil
	n.restartElectionTimer(now)
}

func (n *Node) requestVotes(t MessageType, term Term, forced bool) {
	n.election.askedAt = max(n.clock.now, 0)
	for _, member := range n.membership().Members() {
		if n.isSelf(member) || !n.membership().IsVoter(member.ID, member.Store) {
			continue
		}
		m := n.withOwnLog(Message{Type: t, To: member.ID, ToStore: member.Store, Term: term, Forced: forced})
		if t == MessagePreVoteRequest {
			m.setAskedAt(n.election.askedAt)
			n.queueMessage(m, 0) // A pre-vote only proposes a term, so it need not wait for a save.
			continue
		}
		m.setNeededTimeout(n.announce(n.delays.needed))
		n.sendAfterHardState(m, 0)
	}
}

// handlePreVoteRequest responds whether this server would grant a vote. It rejects the request if the candidate's log
// is behind, if the proposed term is not newer, or if a leader is active. A rejection carries this server's term, so
// that a candidate with a good log but an old term can catch up (etcd#8501).
func (n *Node) handlePreVoteRequest(now time.Duration, m *Message) {
	n.notifyIfRemoved(m)
	n.campaignAfterRefusal(now, m)
	n.judgeCandidate(m)
	isSavingVoteForSender := n.hardState.Vote == m.From && n.saves.pendingSeq(n.saves.hardStateSeq) != 0
	switch {
	case n.hardState.Lost:
		n.rejectVote(m, MessagePreVoteResponse, "this server has lost log entries")
	case m.Term <= n.hardState.Term:
		n.rejectVote(m, MessagePreVoteResponse, "its term is not newer")
	case n.keepsLeader(now, m):
		n.rejectVote(m, MessagePreVoteResponse, "there is a leader")
	case n.weigh(m) == countsNever:
		n.rejectVote(m, MessagePreVoteResponse, "its log may have another history")
	case !n.isLogUpToDate(m.LastIndex, m.LastTerm):
		n.rejectVote(m, MessagePreVoteResponse, "its log is behind")
	case isSavingVoteForSender:
		// Do not answer. A new vote would wait behind the one that is too late, so the candidate would only use up a term.
	default:
		response := n.grantOf(m, MessagePreVoteResponse)
		response.setAskedAt(m.askedAt())
		response.setSyncTime(n.delays.sync.median())
		n.queueMessage(response, 0)
		if !response.doubtsCandidate() { // An old copy must not hold up a server that can win without it.
			n.yieldCampaign(now, m)
		}
	}
}

// yieldCampaign ends this server's pre-vote, and pauses its early attempts, after it has granted a pre-vote. If two requests
// cross, only the server with the longer log or the higher rank continues. Otherwise they would split the vote.
func (n *Node) yieldCampaign(now time.Duration, request *Message) {
	e := &n.election
	hasSameLog := request.LastIndex == n.terms.last() && request.LastTerm == n.terms.lastTerm()
	isAsking := n.role == RolePreCandidate
	// The sender's log is never behind, because it got the pre-vote. Between equal logs, a witness goes last.
	winsTie := request.FromWitness || !n.ranksBelow(request.From)
	if isAsking && hasSameLog && winsTie {
		return
	}
	if isAsking || e.early.isScheduled() {
		n.followNobody(now)
		e.early.at = max(e.early.at, now+2*n.config.HeartbeatInterval)
	}
}

// handleVoteRequest grants at most one vote per term. It grants the vote again to the same candidate, because the first
// response may have been lost. The response is held until the vote is durable.
func (n *Node) handleVoteRequest(now time.Duration, m *Message) {
	if m.Term > n.hardState.Term {
		if !m.Forced && n.keepsLeader(now, m) {
			// The server does not even adopt the new term. An isolated or removed server must not depose a working
			// leader.
			n.trace(Trace{Kind: TraceVoteRejected, Server: m.From, Reason: "there is a leader"})
			return
		}
		n.becomeFollower(now, m.Term, peer{})
	}
	// The store counts too: a lost store and its replacement have the same id, and only one of them may get the vote.
	votedForSender := n.hardState.Vote == m.From && n.hardState.VoteStore == m.FromStore
	followsAnother := n.leader != (peer{}) && n.leader != m.sender()
	switch {
	case n.hardState.Lost:
		// This server could help to elect a leader that lacks the entries which it has acknowledged and lost.
		n.rejectVote(m, MessageVoteResponse, "this server has lost log entries")
	case m.Term < n.hardState.Term:
		n.rejectVote(m, MessageVoteResponse, "its term is old")
	case !m.Forced && n.hasActivePromise(now):
		// A forced request comes from a leadership transfer, for which the leader has given up its lease.
		n.rejectVote(m, MessageVoteResponse, "the lease of a leader may still be valid")
	case n.hardState.Vote != 0 && !votedForSender:
		// A second vote could elect two leaders in one term (dissertation 3.4).
		n.rejectVote(m, MessageVoteResponse, "already voted in this term")
	case n.role == RoleLeader || followsAnother:
		n.rejectVote(m, MessageVoteResponse, "the term has a leader")
	case n.weigh(m) == countsNever:
		n.rejectVote(m, MessageVoteResponse, "its log may have another history")
	case !n.isLogUpToDate(m.LastIndex, m.LastTerm):
		n.rejectVote(m, MessageVoteResponse, "its log is behind")
	default:
		n.setHardState(HardState{Term: m.Term, Vote: m.From, VoteStore: m.FromStore})
		n.restartElectionTimer(now)
		n.learnTimeout(m.From, max(m.neededTimeout(), n.delays.needed), n.delays.network)
		n.trace(Trace{Kind: TraceVoteGranted, Server: m.From})
		n.election.votedAt = now
		n.sendAfterHardState(n.grantOf(m, MessageVoteResponse), 0)
	}
}

func (n *Node) rejectVote(m *Message, t MessageType, reason string) {
	n.trace(Trace{Kind: TraceVoteRejected, Server: m.From, Reason: reason})
	if n.hardState.Term == 0 {
		return // Do not respond: this server has lost its whole log, and peers drop a response without a term.
	}
	response := n.withOwnLog(Message{Type: t, To: m.From, ToStore: m.FromStore, Term: n.hardState.Term, Reject: true})
	response.setAskedAt(m.askedAt())
	n.sendAfterHardState(response, 0)
}

// adoptNewerTerm reports whether m has a newer term. If the sender is a member, this server becomes a follower in that
// term. A non-member, such as a server that was removed long ago, must not raise the terms of members.
func (n *Node) adoptNewerTerm(now time.Duration, m *Message) bool {
	if m.Term <= n.hardState.Term {
		return false
	}
	if _, ok := n.membership().Find(m.From, m.FromStore); ok {
		n.becomeFollower(now, m.Term, peer{})
	}
	return true
}

func (n *Node) handlePreVoteResponse(now time.Duration, m *Message) {
	n.measurePreVote(now, m)
	granted := !m.Reject
	// Only a rejection carries the voter's own term. A grant repeats the proposed term, which must not be adopted.
	if !granted {
		if n.adoptNewerTerm(now, m) {
			return
		}
	}
	if n.role != RolePreCandidate {
		return
	}
	if granted && m.Term != n.hardState.Term+1 {
		return // The grant is late: it answers the proposal of another term.
	}
	if m.askedAt() != n.election.askedAt && n.showsOldCopy(m) {
		return // The response answers an earlier attempt, so a mark may just be newer than the log that it was compared with.
	}
	n.recordResponse(m)
	if granted && !m.FromWitness {
		n.election.fullPreVote = true
	}
	n.countPreVotes(now)
}

func (n *Node) countPreVotes(now time.Duration) {
	if n.election.fullPreVote && n.hasEnoughVotes() {
		// The server may have become ineligible since it sent the pre-vote requests.
		isEligible := n.canCampaign() || n.mayCampaignStateless() || n.mayCampaignAsWitness()
		if !isEligible {
			n.becomeFollower(now, n.hardState.Term, peer{})
			return
		}
		n.startElection(now, false)
		return
	}
	n.maybeLoseElection(now)
}

func (n *Node) handleVoteResponse(now time.Duration, m *Message) {
	if n.adoptNewerTerm(now, m) {
		return
	}
	// A vote counts only in its own term. The voter may have given its vote in this term to another candidate.
	if n.role != RoleCandidate || m.Term != n.hardState.Term {
		return
	}
	n.recordResponse(m)
	n.countVotes(now)
}

// countOwnVote counts the candidate's vote for itself once it is durable. Before that, a restart would forget the vote,
// and the server could vote again in the same term (dissertation 3.8).
func (n *Node) countOwnVote(now time.Duration) {
	if n.saves.pendingSeq(n.saves.hardStateSeq) == 0 && n.votedForItself() {
		n.election.recordVote(n.config.ID, n.config.Store, true)
		n.countVotes(now)
	}
}

func (n *Node) countVotes(now time.Duration) {
	if n.hasEnoughVotes() {
		n.becomeLeader(now)
		return
	}
	n.maybeLoseElection(now)
}

// maybeLoseElection makes this server a follower again if it can no longer get a majority.
func (n *Node) maybeLoseElection(now time.Duration) {
	if n.quorum().isUnreachable(func(v Member) bool { return n.election.hasVoted(v, false) }) {
		n.followNobody(now)
	}
}

// followNobody makes this server a follower without a leader, and keeps its timers running.
func (n *Node) followNobody(now time.Duration) {
	e := &n.election
	timeoutAt, early := e.timeoutAt, e.early
	n.becomeFollower(now, n.hardState.Term, peer{})
	e.timeoutAt, e.early = timeoutAt, early
}
