package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// leaderWithRoundTrip returns a leader whose rounds were confirmed after the given time.
func leaderWithRoundTrip(t *testing.T, roundTrip time.Duration) *scriptedCluster {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.h.node.leadership.roundTrip = 0
	p.startRead(1)
	p.runFor(roundTrip)
	p.receiveAck(2, 1)
	require.Len(t, p.takeReadResults(), 1)
	return p
}

// startRead submits a read, and returns the leader's latest round after that turn.
func (p *scriptedCluster) startRead(id ReadID) Round {
	require.NoError(p.t, p.h.read(id))
	p.h.endTurn()
	return p.h.node.leadership.round
}

func (p *scriptedCluster) confirmRound(round Round) []Read {
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: p.h.node.hardState.Term, Match: 1, LastIndex: 1, Round: round})
	return p.takeReadResults()
}

func TestReadsOfANearbyLeaderWaitForTheRoundInFlight(t *testing.T) {
	p := leaderWithRoundTrip(t, distantRoundTrip/2)
	first := p.startRead(2)
	p.runFor(distantRoundTrip / 2)
	require.Equal(t, first, p.startRead(3))
}

func TestRoundsOfADistantLeaderOverlapAndEachConfirmsOnlyEarlierReads(t *testing.T) {
	p := leaderWithRoundTrip(t, 8*time.Millisecond)
	first := p.startRead(2)
	require.Equal(t, first, p.startRead(3), "reads that arrive close together share a round")
	require.Equal(t, p.now+8*time.Millisecond/roundsPerTrip, p.h.node.Deadline())
	p.runFor(time.Millisecond)
	require.Equal(t, first+1, p.h.node.leadership.round)
	require.Equal(t, []Read{{ID: 2, Index: 1}}, p.confirmRound(first))
	require.Equal(t, []Read{{ID: 3, Index: 1}}, p.confirmRound(first+1))
}

func TestLeaderWithoutResponsesStopsOverlappingRounds(t *testing.T) {
	p := leaderWithRoundTrip(t, 8*time.Millisecond)
	first := p.startRead(2)
	for id := range ReadID(3 * roundsPerTrip) {
		p.runFor(time.Millisecond)
		p.startRead(3 + id)
	}
	require.False(t, p.h.node.OverlapsReadRounds())
	require.Less(t, p.h.node.leadership.round-first, Round(2*roundsPerTrip+4))
}

func TestReadsThatFollowEachOtherAskOnlyAQuorumUntilItIsSilent(t *testing.T) {
	p := leaderWithRoundTrip(t, distantRoundTrip/2)
	p.takeSentTo(3)
	require.Len(t, p.confirmRound(p.startRead(2)), 1)
	p.startRead(3)
	p.runFor(narrowRoundWait - 1)
	require.Empty(t, p.takeSentTo(3))
	require.Empty(t, p.takeReadResults())
	p.runFor(1)
	require.Len(t, p.takeSentTo(3, MessageHeartbeatRequest), 1)
	p.receiveAck(3, 1)
	require.Equal(t, []Read{{ID: 3, Index: 1}}, p.takeReadResults())
}

func TestMemberOutsideTheNarrowRoundsKeepsItsHeartbeats(t *testing.T) {
	p := leaderWithRoundTrip(t, distantRoundTrip/2)
	heardAt, interval := p.now, p.h.node.config.HeartbeatInterval
	for id, end := ReadID(2), p.now+5*interval; p.now < end; id++ {
		require.Len(t, p.confirmRound(p.startRead(id)), 1)
		p.runFor(distantRoundTrip)
		if len(p.takeSentTo(3)) > 0 {
			heardAt = p.now
		}
		require.LessOrEqual(t, p.now-heardAt, interval)
	}
}
