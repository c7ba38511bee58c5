package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// This file has one test for each rule of Ongaro's dissertation that a single server can violate. Each comment starts
// with the section number. Rules that involve a whole cluster are checked by testdata/stories and by the invariants.

// startFollower starts server 1 in the given term, with one log entry for each element of terms.
func startFollower(t *testing.T, term Term, terms ...Term) *scriptedCluster {
	return startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: term}
		d.log.replaceFrom(1, logOf(terms...))
	})
}

func (p *scriptedCluster) receiveAppend(from ServerID, term Term, prev Index, prevTerm Term, commit Index, entries ...entry) {
	l := testLog{first: prev + 1, baseChain: p.chainBefore(prev + 1)}
	l.replaceFrom(prev+1, withChainHashes(l.baseChain, entries))
	p.receive(from, Message{
		Type: MessageAppendRequest, Term: term, PrevIndex: prev, PrevTerm: prevTerm, First: prev + 1, Next: l.next(),
		Blocks: l.blocks(prev+1, l.next()), Commit: commit, Round: 1,
	})
}

func (p *scriptedCluster) chainBefore(i Index) uint64 {
	chain, _ := p.h.log.chainAfter(i - 1)
	return chain
}

func commandEntry(term Term, word string) entry {
	return entry{term: term, kind: KindCommand, body: []byte(word)}
}

// 3.3: A server that sees a newer term adopts it and becomes a follower.
func TestNewerTermMakesAnyServerAFollower(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.receive(2, Message{Type: MessageAppendResponse, Term: term + 4, Reject: true})
	require.Equal(t, RoleFollower, p.h.node.role)
	require.Equal(t, HardState{Term: term + 4}, p.h.node.hardState)
}

// 3.3: A request from an older term has no effect, and the response carries the current term.
func TestRequestFromAnOlderTermIsRejectedWithTheCurrentTerm(t *testing.T) {
	p := startFollower(t, 5, 1)
	p.receiveAppend(2, 4, 1, 1, 1, commandEntry(4, "x"))
	require.EqualValues(t, 2, p.h.node.terms.next)
	require.Zero(t, p.h.node.leader.id)
	answers := p.takeSentTo(2, MessageAppendResponse)
	require.Len(t, answers, 1)
	require.True(t, answers[0].Reject)
	require.EqualValues(t, 5, answers[0].Term)
	p.receive(3, Message{Type: MessageVoteRequest, Term: 4, LastIndex: 9, LastTerm: 4})
	votes := p.takeSentTo(3, MessageVoteResponse)
	require.Len(t, votes, 1)
	require.True(t, votes[0].Reject)
	require.EqualValues(t, 5, votes[0].Term)
}

// 3.4: Each election timeout is chosen at random from a fixed interval.
func TestElectionTimeoutsAreRandomWithinTheirBounds(t *testing.T) {
	p := startFollower(t, 1)
	c := p.h.node.config
	seen := map[time.Duration]bool{}
	for range 200 {
		p.h.node.restartElectionTimer(p.now)
		d := p.h.node.election.timeoutAt - p.now
		require.GreaterOrEqual(t, d, c.ElectionTimeoutMin)
		require.Less(t, d, c.ElectionTimeoutMax)
		seen[d] = true
	}
	require.Greater(t, len(seen), 190)
}

// 3.4: A server votes for the first candidate of a term. It grants that candidate's request again, in case the response
// was lost (nebula#2419).
func TestServerVotesForOnlyOneCandidatePerTerm(t *testing.T) {
	p := startFollower(t, 1)
	ask := func(from ServerID) bool {
		p.receive(from, Message{Type: MessageVoteRequest, Term: 2})
		p.runFor(2 * time.Millisecond)
		votes := p.takeSentTo(from, MessageVoteResponse)
		require.Len(t, votes, 1)
		return !votes[0].Reject
	}
	require.True(t, ask(2))
	require.False(t, ask(3))
	require.True(t, ask(2))
	p.h.crash(0)
	p.h.start()
	require.False(t, ask(3), "over the whole life, not over one run")
	require.True(t, ask(2))
}

// 3.4: A candidate follows a leader of its own term, and ignores a leader of an older term.
func TestCandidateFollowsTheLeaderOfItsTerm(t *testing.T) {
	p := startFollower(t, 1)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 2})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	require.Equal(t, RoleFollower, p.h.node.role)
	require.EqualValues(t, 3, p.h.node.leader.id)
}

// 3.4: A new leader sends heartbeats immediately, and then once per interval.
func TestNewLeaderSendsHeartbeatsImmediately(t *testing.T) {
	p := startFollower(t, 1)
	p.becomeLeader(2)
	require.Len(t, p.takeSentTo(3, MessageHeartbeatRequest), 1)
	p.runFor(p.h.node.config.HeartbeatInterval + time.Millisecond)
	require.Len(t, p.takeSentTo(3, MessageHeartbeatRequest), 1)
}

// 3.5: An append is rejected if the previous entry is missing or has a different term.
func TestAppendIsRejectedIfThePreviousEntryDiffers(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2)
	p.receiveAppend(2, 3, 4, 3, 0)
	p.receiveAppend(2, 3, 3, 3, 0)
	answers := p.takeSentTo(2, MessageAppendResponse)
	require.Len(t, answers, 2)
	require.True(t, answers[0].Reject)
	require.EqualValues(t, 3, answers[0].HintIndex)
	require.True(t, answers[1].Reject)
	require.EqualValues(t, 3, answers[1].PrevIndex)
	p.receiveAppend(2, 3, 3, 2, 0)
	p.runFor(2 * time.Millisecond)
	answers = p.takeSentTo(2, MessageAppendResponse)
	require.Len(t, answers, 1)
	require.EqualValues(t, 3, answers[0].Match)
}

// 3.5: A conflicting entry is removed together with all later entries (mofa#1151). Matching entries are never removed.
func TestOnlyAConflictingEntryTruncatesTheLog(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2, 2)
	p.receiveAppend(2, 3, 1, 1, 0, commandEntry(1, "\x01"))
	require.EqualValues(t, 5, p.h.node.terms.next, "what matches cuts nothing off")
	p.receiveAppend(2, 3, 2, 1, 0, commandEntry(3, "c"))
	require.EqualValues(t, 4, p.h.node.terms.next)
	require.EqualValues(t, 3, p.h.node.terms.lastTerm())
}

// 3.5: A follower adopts the leader's commit index only up to the last entry that the message verified.
func TestFollowerCommitsOnlyEntriesThatTheMessageVerified(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2, 2)
	p.receiveAppend(2, 3, 1, 1, 4, commandEntry(1, "\x01"))
	require.EqualValues(t, 2, p.h.node.commit)
}

// A commit that is announced outside an append counts only for the very entry that it names.
func TestAnnouncedCommitNeedsTheSameEntry(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2, 2)
	n := p.h.node
	before := n.commit
	n.Committed(n.clock.now, 3, 3)
	n.Committed(n.clock.now, 5, 2)
	require.Equal(t, before, n.commit)
	n.Committed(n.clock.now, 3, 2)
	require.EqualValues(t, 3, n.commit)
}

// 3.6.1: A candidate whose log is behind gets no vote. Logs are compared by last term, then by length.
func TestCandidateWithAnOutdatedLogGetsNoVote(t *testing.T) {
	for _, c := range []struct {
		index   Index
		term    Term
		granted bool
	}{{3, 2, true}, {2, 2, false}, {4, 2, true}, {9, 1, false}, {1, 3, true}} {
		p := startFollower(t, 3, 1, 1, 2)
		p.receive(2, Message{Type: MessageVoteRequest, Term: 4, LastIndex: c.index, LastTerm: c.term})
		p.receive(3, Message{Type: MessagePreVoteRequest, Term: 5, LastIndex: c.index, LastTerm: c.term})
		p.runFor(2 * time.Millisecond)
		require.Equal(t, c.granted, !p.takeSentTo(2, MessageVoteResponse)[0].Reject, "%+v", c)
		require.Equal(t, c.granted, !p.takeSentTo(3, MessagePreVoteResponse)[0].Reject, "%+v", c)
		require.EqualValues(t, 4, p.h.node.hardState.Term, "the term is taken over all the same")
	}
}

// 3.6.2: An entry of an older term is not committed by counting replicas. Committing an entry of the leader's term also
// commits all earlier entries.
func TestLeaderNeverCommitsOlderTermByCount(t *testing.T) {
	p := startFollower(t, 3, 1, 2)
	term := p.becomeLeader(2)
	require.EqualValues(t, 3, p.h.node.commit)

	p = startFollower(t, 3, 1, 2)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 4})
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 4})
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 2)
	p.receiveAck(3, 2)
	require.Zero(t, p.h.node.commit)
	p.receiveAck(3, 3)
	require.EqualValues(t, 3, p.h.node.commit)
	require.EqualValues(t, 4, term)
}

// 3.8: Votes and acknowledgements are sent only when they are durable. A heartbeat response waits only for the term.
func TestResponsesWaitUntilTheirStateIsDurable(t *testing.T) {
	p := startFollower(t, 1)
	p.h.diskStalled = true
	p.receive(2, Message{Type: MessageVoteRequest, Term: 2})
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 1})
	p.receiveAppend(3, 3, 0, 0, 0, commandEntry(3, "x"))
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 2})
	p.runFor(50 * time.Millisecond)
	require.Empty(t, p.takeSentTo(2))
	require.Empty(t, p.takeSentTo(3))
	p.h.completeSave() // This save has term 2 and the vote.
	require.Len(t, p.takeSentTo(2, MessageVoteResponse), 1)
	require.Empty(t, p.takeSentTo(3))
	p.h.completeSave() // This save has term 3.
	answers := p.takeSentTo(3)
	require.Len(t, answers, 2, "the heartbeats' answers do not wait for the entry")
	require.Equal(t, MessageHeartbeatResponse, answers[1].Type)
	p.h.completeSave()
	require.Len(t, p.takeSentTo(3, MessageAppendResponse), 1)
}

// 3.8: A repeated append is not acknowledged while its entries are still being written.
func TestRepeatedAppendIsNotAcknowledgedBeforeTheFirstOneIsSaved(t *testing.T) {
	p := startFollower(t, 3)
	p.h.diskStalled = true
	p.receiveAppend(3, 3, 0, 0, 0, commandEntry(3, "x"))
	p.receiveAppend(3, 3, 0, 0, 0, commandEntry(3, "x"))
	require.Empty(t, p.takeSentTo(3))
	p.h.completeSave()
	require.Len(t, p.takeSentTo(3, MessageAppendResponse), 2)
}

// 3.9: An idle leader must send several heartbeats per election timeout.
func TestHeartbeatMustBeAtMostAThirdOfTheElectionTimeout(t *testing.T) {
	c := Config{Group: 1, ID: 1, Store: storeOf(1, 1), ElectionTimeoutMin: 300 * time.Millisecond, HeartbeatInterval: 101 * time.Millisecond}
	require.Error(t, c.Validate())
	c.HeartbeatInterval = 100 * time.Millisecond
	require.NoError(t, c.Validate())
}

// 3.10: The target of a transfer campaigns immediately, and voters grant its requests even though they have a leader.
func TestVotersGrantATransferElectionDespiteAnActiveLeader(t *testing.T) {
	p := startFollower(t, 3, 1)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 2, Confirmed: 1})
	p.receive(2, Message{Type: MessageTransferRequest, Term: 3, LastIndex: 1, LastTerm: 1})
	require.Equal(t, RoleCandidate, p.h.node.role)
	require.EqualValues(t, 4, p.h.node.hardState.Term)
	p.runFor(2 * time.Millisecond)
	requests := p.takeSentTo(3, MessageVoteRequest)
	require.Len(t, requests, 1)
	require.True(t, requests[0].Forced)

	voter := startFollower(t, 3, 1)
	voter.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 2, Confirmed: 1})
	voter.receive(3, Message{Type: MessageVoteRequest, Term: 4, LastIndex: 1, LastTerm: 1})
	require.EqualValues(t, 3, voter.h.node.hardState.Term, "without the mark not even the term moves")
	voter.receive(3, Message{Type: MessageVoteRequest, Term: 4, LastIndex: 1, LastTerm: 1, Forced: true})
	require.Equal(t, HardState{Term: 4, Vote: 3, VoteStore: storeOf(3, 1)}, voter.h.node.hardState)
}

// 3.10: A TransferRequest is ignored if its term has ended, if the sender is not the leader, or if the receiver lacks
// the leader's last entry.
func TestStaleOrInvalidTransferRequestIsIgnored(t *testing.T) {
	for name, m := range map[string]Message{
		"an older term":   {From: 2, Term: 2, LastIndex: 1},
		"not the leader":  {From: 3, Term: 3, LastIndex: 1},
		"a longer log":    {From: 2, Term: 3, LastIndex: 2},
		"term that comes": {From: 2, Term: 4, LastIndex: 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := startFollower(t, 3, 1)
			p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 1})
			m.Type = MessageTransferRequest
			p.receive(m.From, m)
			require.Equal(t, RoleFollower, p.h.node.role)
			require.EqualValues(t, 3, p.h.node.hardState.Term)
		})
	}
}

// 4.1: A membership takes effect when it is appended, and is undone if its entry is truncated.
func TestMembershipTakesEffectOnAppendAndIsUndoneByTruncation(t *testing.T) {
	p := startFollower(t, 3, 1)
	before := p.h.node.membership()
	change := entry{term: 3, kind: KindMembership, body: []byte("1@1,2@1//3@1")}
	p.receiveAppend(2, 3, 1, 1, 0, change)
	require.False(t, p.h.node.membership().IsVoter(3, storeOf(3, 1)))
	require.EqualValues(t, 2, p.h.node.memberships[1].Index)
	p.receiveAppend(3, 4, 1, 1, 0, commandEntry(4, "x"))
	require.True(t, p.h.node.membership().Equal(before))
}

// 4.2.1: A learner never starts an election, whichever messages it receives or misses.
func TestLearnerNeverCampaigns(t *testing.T) {
	p := startFollower(t, 3, 1)
	change := entry{term: 3, kind: KindMembership, body: []byte("2@1,3@1//1@1")}
	p.receiveAppend(2, 3, 1, 1, 0, change)
	require.NotEqual(t, Never, p.h.node.Deadline(), "it may be the only one that can bring the change to its end (4.2.2)")
	p.receiveAppend(2, 3, 1, 1, 2, change)
	require.EqualValues(t, 2, p.h.node.commit)
	require.NotEqual(t, Never, p.h.node.Deadline(), "it asks, for it may have been removed")
	p.h.expireElectionTimer()
	require.Equal(t, RoleFollower, p.h.node.role)
	require.EqualValues(t, 3, p.h.node.hardState.Term)
	// The learner ignores a TransferRequest, because the membership that demoted it took effect when it was appended
	// (raft-rs#221).
	p.receive(2, Message{Type: MessageTransferRequest, Term: 3, LastIndex: 2, LastTerm: 3})
	require.Equal(t, RoleFollower, p.h.node.role)
	// The learner still grants a vote. The candidate may have a newer membership, so the candidate decides which votes
	// count (etcd pull request 10998).
	p.receive(3, Message{Type: MessageVoteRequest, Term: 4, LastIndex: 2, LastTerm: 3})
	require.Equal(t, HardState{Term: 4, Vote: 3, VoteStore: storeOf(3, 1)}, p.h.node.hardState)
}

// 4.2.3: A server that does not know of its removal cannot raise the term of servers that have a leader. Its responses
// cannot raise any member's term.
func TestRemovedServerCannotRaiseTheTermOfMembers(t *testing.T) {
	p := startScripted(t, 4, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, withChainHashes(0, []entry{{term: 1, kind: KindMembership, body: []byte("1@1,2@1,3@1//")}}))
	})
	term := p.becomeLeader(2, 3)
	p.receiveAck(2, 2)
	require.True(t, p.h.node.hasRecentQuorum(p.now))
	p.receive(4, Message{Type: MessagePreVoteRequest, Term: term + 1, LastIndex: 9, LastTerm: term})
	p.receive(4, Message{Type: MessageVoteRequest, Term: term + 1, LastIndex: 9, LastTerm: term})
	p.receive(4, Message{Type: MessageAppendResponse, Term: term + 7, Reject: true})
	p.receive(4, Message{Type: MessagePreVoteResponse, Term: term + 7, Reject: true})
	require.Equal(t, RoleLeader, p.h.node.role)
	require.Equal(t, term, p.h.node.hardState.Term)
}

// 4.3: In joint consensus, elections and commits need a majority of both voter sets.
func TestJointMembershipNeedsBothMajorities(t *testing.T) {
	p := startScripted(t, 5, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, withChainHashes(0, []entry{{term: 1, kind: KindMembership, body: []byte("1@1,4@1,5@1/1@1,2@1,3@1/")}}))
	})
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 2})
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: 2})
	require.Equal(t, RolePreCandidate, p.h.node.role, "the old half alone decides nothing")
	p.receive(4, Message{Type: MessagePreVoteResponse, Term: 2})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	p.receive(4, Message{Type: MessageVoteResponse, Term: 2})
	p.receive(5, Message{Type: MessageVoteResponse, Term: 2})
	require.Equal(t, RoleCandidate, p.h.node.role, "nor does the new one")
	p.receive(2, Message{Type: MessageVoteResponse, Term: 2})
	require.Equal(t, RoleLeader, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	p.receiveAck(4, 2)
	p.receiveAck(5, 2)
	require.Zero(t, p.h.node.commit)
	p.receiveAck(3, 2)
	require.EqualValues(t, 2, p.h.node.commit)
}

// 6.2: A leader steps down if no quorum responds for an election timeout.
func TestLeaderWithoutAQuorumStepsDownInAnElectionTimeout(t *testing.T) {
	p := startFollower(t, 1)
	p.becomeLeader(2, 3)
	p.runFor(p.h.node.config.ElectionTimeoutMax + time.Millisecond)
	require.NotEqual(t, RoleLeader, p.h.node.role)
}

// 6.4: Only a round that started after a read can confirm it. A round that was already in flight cannot.
func TestEarlierHeartbeatRoundDoesNotConfirmARead(t *testing.T) {
	p := startFollower(t, 1)
	term := p.becomeLeader(2, 3)
	require.NoError(t, p.h.read(1))
	p.h.endTurn()
	first := p.h.node.leadership.round
	require.NoError(t, p.h.read(2))
	p.h.endTurn()
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: first})
	require.Len(t, p.h.reads, 1)
	require.EqualValues(t, 1, p.h.reads[0].ID)
	require.Equal(t, first+1, p.h.node.leadership.round, "those that came meanwhile share the next one")
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: first})
	require.Len(t, p.h.reads, 1, "the same answer again proves nothing new")
	p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: first + 1})
	require.Len(t, p.h.reads, 2)
}

// 6.4: A response counts only for a round that the leader has sent in this term.
func TestResponseToAnUnsentRoundIsIgnored(t *testing.T) {
	p := startFollower(t, 1)
	term := p.becomeLeader(2, 3)
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round + 1})
	require.NoError(t, p.h.read(1))
	p.h.endTurn()
	require.Empty(t, p.h.reads)
}

// 6.4: A leader serves no read before an entry of its own term is committed.
func TestReadWaitsForAnEntryOfTheLeadersOwnTerm(t *testing.T) {
	p := startFollower(t, 1, 1)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 2})
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 2})
	require.NoError(t, p.h.read(1))
	p.h.endTurn()
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: 2, Round: p.h.node.leadership.round})
	require.Empty(t, p.h.reads)
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 2)
	require.Empty(t, p.h.reads, "the round that confirms it begins now")
	p.receiveAck(2, 2)
	require.Len(t, p.h.reads, 1)
	require.EqualValues(t, 2, p.h.reads[0].Index)
}

// 9.6: Requesting, granting or being denied a pre-vote changes neither the term nor the vote (canonical/raft#196).
func TestPreVoteChangesNeitherTermNorVote(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) { d.hardState = HardState{Term: 3, Vote: 2} })
	was := p.h.node.hardState
	p.h.expireElectionTimer()
	p.receive(3, Message{Type: MessagePreVoteRequest, Term: 4})
	p.receive(2, Message{Type: MessagePreVoteRequest, Term: 9})
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 3, Reject: true})
	require.Equal(t, was, p.h.node.hardState)
	require.Len(t, p.takeSentTo(3, MessagePreVoteResponse), 1)
	// A granted pre-vote does not count as a vote.
	p.h.expireElectionTimer()
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: 4})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: 4})
	require.Equal(t, RoleCandidate, p.h.node.role)
}

// 9.6: A pre-vote is denied while the leader has a quorum. A leader that can send but not receive does not block
// pre-votes (openraft#2080).
func TestPreVoteIsDeniedOnlyWhileTheLeaderHasAQuorum(t *testing.T) {
	p := startFollower(t, 3)
	asked := func() bool {
		p.receive(3, Message{Type: MessagePreVoteRequest, Term: 4})
		return !p.takeSentTo(3, MessagePreVoteResponse)[0].Reject
	}
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 5, Confirmed: 4})
	require.False(t, asked())
	for range 6 {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 6, Confirmed: 4})
	}
	require.True(t, asked(), "nobody has answered that leader for an election timeout")
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 7, Confirmed: 6})
	require.False(t, asked())
}

// 10.2.1: The leader sends entries before it has saved them, but counts itself only after the save.
func TestLeaderReplicatesBeforeSavingButCountsItselfOnlyAfter(t *testing.T) {
	p := startFollower(t, 1)
	p.becomeLeader(2, 3)
	p.h.diskStalled = true
	p.takeSentTo(2)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	require.Len(t, p.takeSentTo(2, MessageAppendRequest), 1)
	p.receiveAck(2, 2)
	require.EqualValues(t, 1, p.h.node.commit)
	p.receiveAck(3, 2)
	require.EqualValues(t, 2, p.h.node.commit, "the two others are a majority")
}

// 3.8: A candidate's own vote counts when the save with that vote completes, not when an earlier save does.
func TestOwnVoteCountsOnlyAfterItIsSaved(t *testing.T) {
	p := startFollower(t, 3)
	p.h.diskStalled = true
	p.receiveAppend(3, 3, 0, 0, 0, commandEntry(3, "x"))
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 4})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.h.completeSave() // This save has the entry.
	p.h.endTurn()
	require.Empty(t, p.h.node.election.votes)
	p.h.completeSave() // This save has the vote.
	p.h.endTurn()
	require.True(t, p.h.node.election.hasVoted(Member{ID: 1, Store: storeOf(1, 1)}, true))
}

// A store saves only one bootstrap record. It refuses a record with other members, stores or limits, both before and
// after the bootstrap is complete.
func TestSecondBootstrapIsRefused(t *testing.T) {
	for _, complete := range []bool{false, true} {
		p := startScripted(t, 3, nil, func(d *disk) { d.bootstrap.Complete = complete })
		p.takeSentTo(2)
		other := p.h.disk.bootstrap
		other.Limits.SessionsMax = 7
		p.receive(2, Message{Type: MessageBootstrapRequest, Birth: other})
		refusals := p.takeSentTo(2)
		require.Len(t, refusals, 1)
		require.Equal(t, MessageRefusal, refusals[0].Type)
		require.Equal(t, RefusalAlreadyBootstrapped, refusals[0].Refusal)
		require.Zero(t, p.h.node.bootstrap.record.Limits)
		other.Limits = GroupLimits{}
		p.receive(2, Message{Type: MessageBootstrapRequest, Birth: other})
		answers := p.takeSentTo(2)
		require.NotEmpty(t, answers)
		require.Equal(t, MessageBootstrapResponse, answers[0].Type)
	}
}

// The bootstrap is complete only when every initial member has confirmed it. A majority is not enough.
func TestBootstrapNeedsEveryInitialMember(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) { d.bootstrap.Complete = false })
	birth := p.h.disk.bootstrap
	p.receive(2, Message{Type: MessageBootstrapResponse, Birth: birth})
	require.False(t, p.h.node.bootstrapped)
	p.receive(2, Message{Type: MessageBootstrapResponse, Birth: birth})
	p.h.expireElectionTimer()
	require.Equal(t, RoleFollower, p.h.node.role)
	p.receive(3, Message{Type: MessageBootstrapResponse, Birth: birth})
	require.True(t, p.h.node.bootstrapped)
}

// Any message from a store that does not belong to the sender's id is refused and has no other effect. A voter with an
// erased disk must not help to elect a leader with an empty log (dragonboat#256).
func TestMessagesFromAnUnrecognizedStoreAreRefused(t *testing.T) {
	for mt := MessagePreVoteRequest; mt <= MessageTransferRequest; mt++ {
		if mt == MessageRefusal {
			continue
		}
		p := startScripted(t, 3, nil, nil)
		term := p.becomeLeader(3)
		p.takeSentTo(2)
		p.host(2).disk.store = storeOf(2, 2)
		was := p.h.node.Status()
		m := Message{
			Type: mt, Group: DefaultGroup, From: 2, To: 1, FromStore: storeOf(2, 2), Term: term + 3, Forced: true, Match: 1, LastIndex: 9,
			LastTerm: 9, Round: 1, First: 1, Next: 1,
			Snapshot: SnapshotMeta{Group: DefaultGroup, Index: 9, Term: 1, Membership: p.h.disk.bootstrap.Membership},
		}
		p.h.step(m)
		p.h.endTurn()
		require.Equal(t, was, p.h.node.Status(), "%s", mt)
		answers := p.takeSentTo(2)
		require.Len(t, answers, 1, "%s", mt)
		require.Equal(t, RefusalUnrecognizedStore, answers[0].Refusal)
		require.Equal(t, storeOf(2, 2), answers[0].ToStore, "it is for the store that asked")
	}
}

func TestRefusalOfTheStoreEndsWhenAnotherLeaderAcceptsIt(t *testing.T) {
	p := startFollower(t, 3, 1, 2)
	term := p.h.node.Status().Term
	p.receive(2, Message{Type: MessageRefusal, Refusal: RefusalUnrecognizedStore})
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: term - 1, Round: 1})
	require.Equal(t, Refused{By: 2, Reason: RefusalUnrecognizedStore}, p.h.node.Status().Refused, "that leader was deposed")
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: term + 1, Round: 1})
	require.Zero(t, p.h.node.Status().Refused)
}

// 3.6: A new leader assumes nothing about its followers' logs. A follower counts only after it has acknowledged
// entries, even if it has just voted for this leader (Truxify#10682).
func TestNewLeaderCountsOnlyFollowersThatHaveResponded(t *testing.T) {
	p := startFollower(t, 3, 1, 2)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 4})
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 4})
	p.runFor(2 * time.Millisecond)
	require.EqualValues(t, 4, p.h.node.saves.durableEnd, "its own no-op is saved")
	for _, of := range p.h.node.leadership.progress {
		require.Zero(t, of.match)
	}
	require.Zero(t, p.h.node.commit)
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: 4, Round: p.h.node.leadership.round, LastIndex: 2, LastTerm: 2})
	require.Zero(t, p.h.node.commit, "that it lives says nothing of its log")
	p.receiveAck(2, 3)
	require.EqualValues(t, 3, p.h.node.commit)
}

// The other initial members have been replaced while this one was down, so they can no longer report that the bootstrap is complete.
func TestInitialMemberLearnsOfTheBootstrapFromALaterMember(t *testing.T) {
	for _, kind := range []MessageType{MessageHeartbeatRequest, MessagePreVoteRequest} {
		p := startScripted(t, 4, nil, func(d *disk) {
			d.bootstrap = Birth{Membership: Membership{Voters: d.bootstrap.Membership.Voters[:3]}}
		})
		p.receive(4, Message{Type: kind, Term: 2})
		requests := p.takeSentTo(4)
		require.Len(t, requests, 1)
		require.Equal(t, MessageBootstrapRequest, requests[0].Type)
		require.Equal(t, p.h.disk.bootstrap, requests[0].Birth)

		other := requests[0].Birth
		other.Complete, other.Limits.SessionsMax = true, 7
		p.receive(4, Message{Type: MessageBootstrapResponse, Birth: other})
		require.False(t, p.h.node.bootstrapped, "another record proves nothing")

		own := requests[0].Birth
		own.Complete = true
		p.receive(4, Message{Type: MessageBootstrapResponse, Birth: own})
		require.True(t, p.h.node.bootstrapped)
	}
}
