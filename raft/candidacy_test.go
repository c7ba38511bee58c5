package raft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStatusListsVoteRejectionsUntilALeaderIsKnown(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	require.Empty(t, n.Status().Votes, "it has asked nobody")
	for range 2 { // Status keeps the earlier responses while the server requests votes again.
		p.h.expireElectionTimer()
		require.Equal(t, RolePreCandidate, n.role)
		p.receive(2, Message{Type: MessagePreVoteResponse, Term: n.hardState.Term, Reject: true})
		require.Equal(t, []VoteStatus{{ID: 2, Answered: true}, {ID: 3}}, n.Status().Votes)
	}
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: n.hardState.Term, Reject: true})
	require.Equal(t, RoleFollower, n.role)
	require.Equal(t, []VoteStatus{{ID: 2, Answered: true}, {ID: 3, Answered: true}}, n.Status().Votes)

	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: n.hardState.Term + 1, Round: 1})
	require.EqualValues(t, 3, n.Status().Leader)
	require.Empty(t, n.Status().Votes)
}

func TestStatusReportsWhyAServerStartsNoElection(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	require.Equal(t, CandidacyOpen, n.Status().Candidacy)
	n.Restoring()
	require.Equal(t, CandidacyRestoring, n.Status().Candidacy)
	n.Applied(n.clock.now, n.snapshot.Index, 0, false)
	n.NeedSnapshot(n.clock.now, true)
	require.Equal(t, CandidacyNeedSnapshot, n.Status().Candidacy)
	p.receiveRemovalNotice(2, 9, 9)
	require.Equal(t, CandidacyRemoved, n.Status().Candidacy)
	n.hardState.Lost = true
	require.Equal(t, CandidacyLostLog, n.Status().Candidacy)

	lost := startScripted(t, 3, nil, func(d *disk) { d.bootstrap = Birth{} })
	require.Equal(t, CandidacyNotBootstrapped, lost.h.node.Status().Candidacy)
}
