package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// If two stores share a server id, a message from one must never count for the other. Otherwise a server with a lost
// disk could vote twice in one term, and be counted for entries that it does not have.

// serverReplacingStore starts server 1 in the joint phase of a change that replaces the store of server 2. The method
// receive delivers messages from the old store.
func serverReplacingStore(t *testing.T) *scriptedCluster {
	now := membersOf(1, 2, 3)
	now.Voters[1].Store = storeOf(2, 2)
	joint := Membership{Voters: now.Voters, Outgoing: membersOf(1, 2, 3).Voters, WantedVoters: now.Voters}
	return followerWithoutLeader(t, 2, 1, commandEntry(1, "a"), membershipEntry(2, joint))
}

func (p *scriptedCluster) receiveFromNewStore(m Message) {
	m.Group, m.From, m.To, m.FromStore, m.FromRun = DefaultGroup, 2, 1, storeOf(2, 2), 2
	p.h.step(m)
	p.h.endTurn()
}

// Dissertation 4.3: the old store's vote does not count toward a majority of the new voters.
func TestVoteOfTheOldStoreDoesNotCountForTheNewOne(t *testing.T) {
	p := serverReplacingStore(t)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 3})
	require.Equal(t, RolePreCandidate, p.h.node.role)
	p.receiveFromNewStore(Message{Type: MessagePreVoteResponse, Term: 3})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	p.receiveFromNewStore(Message{Type: MessageVoteResponse, Term: 3})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 3})
	require.Equal(t, RoleLeader, p.h.node.role)
}

// The old store's acknowledgements and heartbeat responses do not count for the new store.
func TestAnswersOfTheOldStoreDoNotCountForTheNewOne(t *testing.T) {
	for _, other := range []bool{false, true} {
		p := serverReplacingStore(t)
		p.h.expireElectionTimer()
		for _, t := range []MessageType{MessagePreVoteResponse, MessageVoteResponse} {
			p.receive(3, Message{Type: t, Term: 3})
			p.runFor(2 * time.Millisecond)
		}
		require.Equal(t, RoleLeader, p.h.node.role)
		p.runFor(2 * time.Millisecond)
		m := Message{Type: MessageAppendResponse, Term: 3, Match: 3, LastIndex: 3, Round: 1}
		if other {
			p.receiveFromNewStore(m)
		} else {
			p.receive(2, m)
		}
		require.EqualValues(t, 1, p.h.node.commit)
		require.Zero(t, p.h.node.leadership.confirmedRound)
		if other {
			p.receive(2, m)
		} else {
			p.receiveFromNewStore(m)
		}
		require.EqualValues(t, 3, p.h.node.commit)
		require.EqualValues(t, 1, p.h.node.leadership.confirmedRound)
	}
}

// Dissertation 3.4: a vote is for an id and a store. A vote for the id alone could elect both stores in one term.
func TestVoteIsBoundToTheCandidatesStore(t *testing.T) {
	p := startFollower(t, 1)
	require.True(t, p.grantsVote(2, 2, false))
	for range 2 {
		p.takeSentTo(2)
		p.receiveFromNewStore(Message{Type: MessageVoteRequest, Term: 2, LastIndex: 9, LastTerm: 1})
		p.runFor(2 * time.Millisecond)
		require.Equal(t, storeOf(2, 1), p.h.node.hardState.VoteStore)
		p.h.crash(0)
		p.h.start()
	}
	require.True(t, p.grantsVote(2, 2, false), "it is given again to whom it was given")
}

// Dissertation 4.2.1: a new member that had a fast round no longer counts as caught up once its next round takes too
// long.
func TestNewMemberIsNotCaughtUpAfterASlowRound(t *testing.T) {
	const enough = 300 * time.Millisecond
	p := progress{}
	p.updateCatchUpRound(10, 0, enough)
	require.False(t, p.isCaughtUp(0, enough))
	p.match = 10
	p.updateCatchUpRound(20, 100*time.Millisecond, enough)
	require.True(t, p.isCaughtUp(100*time.Millisecond, enough))
	require.True(t, p.isCaughtUp(399*time.Millisecond, enough))
	require.False(t, p.isCaughtUp(400*time.Millisecond, enough))
	p.match = 20
	p.updateCatchUpRound(30, 400*time.Millisecond, enough)
	require.False(t, p.isCaughtUp(400*time.Millisecond, enough), "that round was slow")
	require.Equal(t, 1, p.slowRounds)
	p.match = 30
	p.updateCatchUpRound(30, 500*time.Millisecond, enough)
	require.True(t, p.isCaughtUp(500*time.Millisecond, enough))
	require.Zero(t, p.slowRounds, "slow ones in a row count")
}
