package raft

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// runBusyLeader proposes an entry after each pause, and lets both followers answer at once. It checks the silences that
// they see, and returns the number of rounds in three seconds.
func runBusyLeader(t *testing.T, busy bool, pause func() time.Duration) (rounds int) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	n := p.h.node
	n.SetBusy(busy)
	heardAt, roundAt, proposeAt := p.now, p.now, p.now
	for end := p.now + 3*time.Second; p.now < end; p.runFor(time.Millisecond) {
		if p.now >= proposeAt {
			_, err := p.h.propose(1)
			require.NoError(t, err)
			p.h.endTurn()
			proposeAt = p.now + pause()
		}
		p.takeSentTo(3)
		for _, m := range p.takeSentTo(2) {
			heardAt = p.now
			if m.Type == MessageHeartbeatRequest {
				roundAt, rounds = p.now, rounds+1
			}
			p.receiveAck(2, n.terms.last())
			p.receiveAck(3, n.terms.last())
		}
		require.LessOrEqual(t, p.now-heardAt, 2*n.config.HeartbeatInterval)
		require.LessOrEqual(t, p.now-roundAt, n.config.ElectionTimeoutMin/2)
	}
	require.Equal(t, RoleLeader, n.role)
	return rounds
}

func TestOnlyABusyLeaderSendsFewerHeartbeatsWithItsEntries(t *testing.T) {
	pause := func() time.Duration { return 25 * time.Millisecond }
	usual, busy := runBusyLeader(t, false, pause), runBusyLeader(t, true, pause)
	require.InDelta(t, 50, usual, 2)
	require.InDelta(t, 30, busy, 2)
}

func TestBusyLeaderIsNeverSilentForLong(t *testing.T) {
	for seed := range uint64(5) {
		r := rand.New(rand.NewPCG(seed, 0))
		runBusyLeader(t, true, func() time.Duration { return time.Duration(r.IntN(200)) * time.Millisecond })
	}
}

func TestLeaderAwaitsAnAcknowledgementOnlyIfItsOwnSaveCommitsNothing(t *testing.T) {
	p := startScripted(t, 5, nil, nil)
	p.becomeLeader(2, 3, 4, 5)
	n := p.h.node
	require.False(t, n.AwaitsAcknowledgement(), "everything is committed")
	index, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	p.receiveAck(2, index)
	require.True(t, n.AwaitsAcknowledgement())
	p.receiveAck(3, index)
	require.Less(t, n.commit, index)
	require.False(t, n.AwaitsAcknowledgement(), "its own save completes the quorum")
}

func TestOnlyABusyLeaderWaitsLongerForAnUnansweredRound(t *testing.T) {
	for busy, want := range map[bool]int{false: 6, true: 3} {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		n := p.h.node
		n.SetBusy(busy)
		p.runFor(2 * n.config.HeartbeatInterval)
		before := n.leadership.round
		p.runFor(6 * n.config.HeartbeatInterval)
		require.EqualValues(t, want, n.leadership.round-before, "busy: %v", busy)
	}
}

// The bootstrap of a new group can end before the server has loaded its empty state.
func TestFirstLeaderCampaignsAsSoonAsItsStateIsLoaded(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) { d.bootstrap.Complete = false })
	n := p.h.node
	n.Restoring()
	record := n.Bootstrap()
	record.Complete = true
	p.receive(2, Message{Type: MessageBootstrapResponse, Birth: record})
	require.Equal(t, CandidacyRestoring, n.Status().Candidacy)

	n.Applied(n.clock.now, 0, 0, false)
	n.Tick(n.clock.now)
	require.Equal(t, RolePreCandidate, n.role)
}

func TestCommandWakesAQuietGroupWithoutAHeartbeatUnlessAReadWaits(t *testing.T) {
	for reads := range 2 {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		p.takeSentTo(2)
		n := p.h.node
		n.quiet = quietState{on: true, sleep: Sleep{Round: n.leadership.round}}
		n.forgetConfirmations()
		_, err := p.h.propose(1)
		require.NoError(t, err)
		if reads > 0 {
			require.NoError(t, p.h.read(1))
		}
		p.h.endTurn()
		require.Len(t, p.takeSentTo(2, MessageHeartbeatRequest), reads)
		require.False(t, n.hasRecentQuorum(p.now))
		p.receiveAck(2, n.terms.last())
		require.True(t, n.hasRecentQuorum(p.now))
	}
}
