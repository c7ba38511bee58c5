package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A server cannot serve clients while it restores a snapshot, so another server should be the leader.
func TestServerStartsNoElectionWhileItRestoresASnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	n.Restoring()
	p.h.expireElectionTimer()
	p.runFor(10 * time.Second)
	require.Equal(t, RoleFollower, n.role)
	require.Empty(t, p.takeSentTo(2))

	p.receive(2, Message{Type: MessageVoteRequest, Term: 9, LastIndex: n.terms.last(), LastTerm: 9})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 9, Round: 1})
	p.runFor(2 * time.Millisecond)
	require.Len(t, p.takeSentTo(2, MessageVoteResponse, MessageHeartbeatResponse), 2, "it votes and acknowledges as ever")
	p.receive(2, Message{Type: MessageTransferRequest, Term: 9, LastIndex: n.terms.last(), LastTerm: n.terms.lastTerm()})
	require.Equal(t, RoleFollower, n.role, "nor does it take over")

	n.Applied(n.clock.now, n.snapshot.Index, 0, false)
	require.Greater(t, n.election.timeoutAt, n.clock.now, "others may have restored theirs in this moment, too")
	p.h.expireElectionTimer()
	require.Equal(t, RolePreCandidate, n.role)
}

// The same rule applies to a snapshot that was installed from another server.
func TestServerCampaignsOnlyAfterRestoringAnInstalledSnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	meta := SnapshotMeta{Group: DefaultGroup, Index: n.terms.last() + 10, Term: 1, Membership: n.membership()}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: meta})
	require.True(t, n.Installed(n.clock.now, meta))
	require.False(t, n.canCampaign())
	n.Applied(n.clock.now, meta.Index-1, 0, false) // This report is for an entry from before the snapshot.
	require.False(t, n.canCampaign())
	n.Applied(n.clock.now, meta.Index, 0, false)
	require.True(t, n.canCampaign())
}

func TestLeaderWhoseStateMachineCannotBeRestoredStepsDown(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2)
	p.h.node.NeedSnapshot(p.h.node.clock.now, true)
	require.Equal(t, RoleFollower, p.h.node.role)
	p.h.expireElectionTimer()
	require.Equal(t, RoleFollower, p.h.node.role)
}

// A learner never campaigns. If it had an entry that the voters lack, it would reject a former leader whose uncommitted
// membership counts it as a voter. The remaining servers might then be unable to elect a leader.
func TestLearnerReceivesOnlyCommittedEntries(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h, learner := c.hosts[0], c.hosts[3]
	require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddLearner, 4))))
	awaitChangeEnd(t, h)
	c.runUntil(time.Second, "the learner has everything", func() bool { return learner.node.terms.last() == h.node.terms.last() })

	committed := h.node.commit
	c.net.cutLinks[[2]ServerID{1, 2}], c.net.cutLinks[[2]ServerID{1, 3}] = true, true
	_, err := h.propose(1)
	require.NoError(t, err)
	h.endTurn()
	c.runFor(200 * time.Millisecond)
	require.Equal(t, committed+1, h.node.terms.last())
	require.Equal(t, committed, learner.node.terms.last())

	clear(c.net.cutLinks)
	c.runUntil(time.Second, "the learner has the rest", func() bool { return learner.node.commit == committed+1 })
}
