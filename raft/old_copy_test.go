package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const knownLeader, otherLeader = 100, 200

// startKnowingMarks starts server 1 with entries of the terms 1, 1, 3 and 3. It knows that server 2 has saved all of them,
// and has an origin for term 1 and term 3.
func startKnowingMarks(t *testing.T) *scriptedCluster {
	p := startFollower(t, 3, 1, 1, 3, 3)
	p.h.node.SetLineage(Lineage{
		Marks:   []StoreMark{{ID: 2, Store: storeOf(2, 1), Saved: Mark{Term: 3, Index: 4}}},
		Origins: []Origin{{Term: 1, First: 1, Leader: knownLeader}, {Term: 3, First: 3, Leader: knownLeader}},
	})
	p.h.expireElectionTimer()
	return p
}

func logEndingAt(term Term, index Index, leader uint64) Message {
	m := Message{LastTerm: term, LastIndex: index}
	m.setLastLeader(leader)
	return m
}

func (p *scriptedCluster) grantPreVote(from ServerID, m Message) {
	m.Type, m.Term = MessagePreVoteResponse, 4
	m.setAskedAt(p.h.node.election.askedAt)
	p.receive(from, m)
}

func TestVoteOfAnOldCopyCountsOnlyInAUnanimousElection(t *testing.T) {
	for name, c := range map[string]struct {
		log  Message
		want voteWeight
	}{
		"a store that has reached its mark":    {logEndingAt(3, 4, knownLeader), countsAlways},
		"a message without a log":              {Message{}, countsAlways},
		"an accepted copy":                     {logEndingAt(1, 2, leaderUnreported), countsAlways},
		"a transport that omits the entry":     {logEndingAt(0, 0, knownLeader), countsAlways},
		"a copy":                               {logEndingAt(3, 3, knownLeader), countsIfUnanimous},
		"a copy without origins":               {logEndingAt(1, 2, leaderUnknown), countsIfUnanimous},
		"a copy with an uncommitted end":       {logEndingAt(1, 9, knownLeader), countsIfUnanimous},
		"an empty copy":                        {logEndingAt(0, 0, leaderNone), countsIfUnanimous},
		"a copy with a term of its own":        {logEndingAt(2, 3, otherLeader), countsNever},
		"a second history that has grown long": {logEndingAt(3, 4, otherLeader), countsNever},
	} {
		t.Run(name, func(t *testing.T) {
			p := startKnowingMarks(t)
			p.grantPreVote(2, c.log)
			require.Equal(t, c.want == countsAlways, p.h.node.role == RoleCandidate)
			require.Equal(t, c.want != countsAlways, p.h.node.Lineage().Marks[0].Old)

			// The vote is judged like the pre-vote.
			p.grantPreVote(3, Message{})
			p.runFor(2 * time.Millisecond)
			c.log.Type, c.log.Term = MessageVoteResponse, 4
			p.receive(2, c.log)
			require.Equal(t, c.want == countsAlways, p.h.node.role == RoleLeader)
			require.Equal(t, c.want != countsNever, p.h.node.election.hasVoted(Member{ID: 2, Store: storeOf(2, 1)}, true))
		})
	}
}

func TestDoubtedCandidateDoesNotCountItsOwnVote(t *testing.T) {
	p := startKnowingMarks(t)
	var doubt Message
	doubt.setDoubtsCandidate(true)
	p.grantPreVote(2, doubt)
	require.Equal(t, RolePreCandidate, p.h.node.role)
	p.grantPreVote(3, doubt)
	require.Equal(t, RoleCandidate, p.h.node.role, "the election is unanimous")
}

func TestVoterThatLagsItselfJudgesTheCandidateByItsMark(t *testing.T) {
	for leader, refuses := range map[uint64]bool{knownLeader: false, leaderUnknown: true} {
		p := startKnowingMarks(t)
		p.h.node.lineage.Marks[0].Saved.Index = 9
		request := logEndingAt(3, 6, leader)
		request.Type, request.Term = MessagePreVoteRequest, 4
		p.receive(2, request)
		response := p.takeSentTo(2, MessagePreVoteResponse)[0]
		require.Equal(t, refuses, response.Reject)
		require.Equal(t, !refuses, response.doubtsCandidate())
		require.False(t, p.h.node.Lineage().Marks[0].Old, "the request may be older than the mark")

		request.Term = 5
		p.receive(2, request)
		require.True(t, p.h.node.Lineage().Marks[0].Old, "a request from a later term is newer than the mark")
	}
}

func TestDelayedPreVoteIsNotTakenForAnOldCopy(t *testing.T) {
	p := startKnowingMarks(t)
	delayed := logEndingAt(3, 3, knownLeader)
	delayed.Type, delayed.Term = MessagePreVoteResponse, 4
	delayed.setAskedAt(p.h.node.election.askedAt - 1)
	p.receive(2, delayed)
	require.False(t, p.h.node.Lineage().Marks[0].Old)
	p.grantPreVote(2, logEndingAt(3, 4, knownLeader))
	require.Equal(t, RoleCandidate, p.h.node.role)
}

func TestFindingAndAcceptanceEndWhenTheStoreHasCaughtUp(t *testing.T) {
	p := startKnowingMarks(t)
	n := p.h.node
	p.grantPreVote(2, logEndingAt(3, 3, knownLeader))
	p.h.expireElectionTimer()
	p.grantPreVote(2, logEndingAt(3, 4, knownLeader))
	require.Equal(t, RolePreCandidate, n.role, "the store may have acknowledged more than its mark")

	n.lineage.Accepted = true
	term := p.becomeLeader(3)
	n.AdvanceLineage()
	require.False(t, n.Lineage().Accepted)
	p.receiveAck(2, 4)
	n.AdvanceLineage()
	require.True(t, n.Lineage().Marks[0].Old)
	p.receiveAck(2, 5)
	n.AdvanceLineage()
	require.Equal(t, StoreMark{ID: 2, Store: storeOf(2, 1), Saved: Mark{Term: term, Index: 5}}, n.Lineage().Marks[0])
}

func TestMarkOfALeaderFollowsItsDisk(t *testing.T) {
	p := startFollower(t, 1)
	n := p.h.node
	p.becomeLeader(2, 3)
	p.h.diskStalled = true
	_, err := n.Propose(p.now, KindNoOp, 1, 1)
	require.NoError(t, err)
	p.h.endTurn()
	p.receiveAck(2, 2)
	p.receiveAck(3, 2)
	n.AdvanceLineage()
	require.EqualValues(t, 2, n.lineage.markOf(peer{2, storeOf(2, 1)}).Saved.Index)
	require.EqualValues(t, 1, n.lineage.markOf(peer{1, storeOf(1, 1)}).Saved.Index)
}

func TestOriginsShowASecondHistoryWithoutEntries(t *testing.T) {
	n := startKnowingMarks(t).h.node
	n.commit = 4
	own := n.Lineage().Origins
	require.Zero(t, n.ContradictedByOrigins(own))
	require.Zero(t, n.ContradictedByOrigins([]Origin{{Term: 4, First: 5, Leader: otherLeader}}))
	require.EqualValues(t, 3, n.ContradictedByOrigins([]Origin{{Term: 3, First: 3, Leader: otherLeader}}))
	require.EqualValues(t, 3, n.ContradictedByOrigins([]Origin{{Term: 2, First: 3, Leader: otherLeader}}))
	require.EqualValues(t, 4, n.ContradictedByOrigins([]Origin{{Term: 4, First: 4, Leader: otherLeader}}))
}
