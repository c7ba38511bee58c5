package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A server whose timers are always late is slow, not paused. Only the first late wake-up restarts the election timer.
// If every late wake-up did, an overloaded group would never elect a leader.
func TestServersWithLateTimersStillElectALeader(t *testing.T) {
	c := newCluster(t, 3)
	c.addHosts(3, 0, nil)
	c.presetBootstrap()
	for _, h := range c.hosts {
		h.timerDelay = h.config.withDefaults().ElectionTimeoutMin * 2 / 3
	}
	c.startAll()
	c.runUntil(10*electionTimeout, "a leader", func() bool { return c.leader() != nil })
}

// A leader that is paused repeatedly and gets no responses still blocks elections with its heartbeats. Only the first
// pause may restart its quorum timer, so that it eventually steps down.
func TestRepeatedlyPausedLeaderStepsDownWithoutResponses(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.runFor(2 * time.Millisecond)
	for range 4 {
		p.h.pausedUntil = p.now + p.h.node.config.ElectionTimeoutMin
		p.runFor(p.h.node.config.ElectionTimeoutMin)
	}
	require.NotEqual(t, RoleLeader, p.h.node.role)
}

// After a pause of any length, the leader resumes as soon as a quorum responds.
func TestPausedLeaderResumesOnceAQuorumResponds(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.receiveAck(2, 1)
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.receiveAck(2, 1)
	require.True(t, p.h.node.hasRecentQuorum(p.now))
	p.h.pausedUntil = p.now + 10*electionTimeout
	p.runTo(p.h.pausedUntil)
	require.Equal(t, RoleLeader, p.h.node.role, "a pause alone deposes nobody")
	require.False(t, p.h.node.hasRecentQuorum(p.now), "nor does it leave authority behind")
	p.receiveAck(2, 1)
	require.True(t, p.h.node.hasRecentQuorum(p.now))
	require.Equal(t, term, p.h.node.hardState.Term)
}

// A paused follower could not receive messages. It gives its leader a full election timeout before it requests votes.
func TestPausedFollowerWaitsATimeoutBeforeItCampaigns(t *testing.T) {
	p := startFollower(t, 1)
	p.h.pausedUntil = p.now + 10*electionTimeout
	p.runTo(p.h.pausedUntil)
	require.Equal(t, RoleFollower, p.h.node.role)
	require.GreaterOrEqual(t, p.h.node.Deadline(), p.now+p.h.node.config.ElectionTimeoutMin)
	p.runFor(electionTimeout)
	require.Equal(t, RolePreCandidate, p.h.node.role)
}

// leaderAfterPause returns a leader of three servers whose followers both responded until it was paused. Its next input
// arrives after the pause.
func leaderAfterPause(t *testing.T, pause time.Duration) *scriptedCluster {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.respondFor(2*electionTimeout, 2, 3)
	p.takeSentTo(2)
	p.takeSentTo(3)
	p.now += pause
	return p
}

// For the safety checks of a membership change, followers that were reachable before the leader's pause are still
// reachable after it.
func TestLeaderPauseDoesNotMakeFollowersUnreachable(t *testing.T) {
	remove := changeRequest(newChange(ChangeRemove, 2))
	replace := changeRequest(Change{Kind: ChangeReplace, Member: Member{ID: 3, Store: storeOf(3, 2)}})
	p := leaderAfterPause(t, 10*electionTimeout)
	require.ErrorIs(t, p.h.changeMembership(replace), ErrChangeUnsafe, "server 3 may live, and did")
	require.NoError(t, p.h.changeMembership(remove))

	p = leaderAfterPause(t, 10*electionTimeout)
	p.respondFor(electionTimeout, 2)
	require.ErrorIs(t, p.h.changeMembership(remove), ErrChangeUnsafe, "server 3 has had its time")
	require.NoError(t, p.h.changeMembership(replace))

	p = leaderAfterPause(t, 10*electionTimeout)
	require.NoError(t, p.h.node.TransferLeadership(p.now, 2))
	p.h.endTurn()
	require.Len(t, p.takeSentTo(2, MessageTransferRequest), 1, "it has the whole log, as far as is known")

	p = leaderAfterPause(t, 10*electionTimeout)
	require.NoError(t, p.h.node.TransferLeadership(p.now, 0))
	p.h.endTurn()
	require.Empty(t, p.h.transferEnds)
}

// A follower that was unreachable before the pause must not appear reachable after it.
func TestUnreachableFollowerStaysUnreachableAfterALeaderPause(t *testing.T) {
	p := leaderAfterPause(t, 0)
	p.respondFor(10*electionTimeout, 2)
	for range 3 {
		require.ErrorIs(t, p.h.node.TransferLeadership(p.now, 3), ErrTransferTarget)
		p.now += electionTimeout
		p.h.node.Tick(p.now)
		p.h.endTurn()
		p.receiveAck(2, p.h.node.terms.last())
	}
	require.NoError(t, p.h.changeMembership(changeRequest(Change{Kind: ChangeReplace, Member: Member{ID: 3, Store: storeOf(3, 2)}})))
}

// A leader that is late in every turn is slow, not paused. The time between its pauses still counts toward timeouts.
func TestLeaderWithLateTimersStillDetectsUnreachableFollowers(t *testing.T) {
	replace := changeRequest(Change{Kind: ChangeReplace, Member: Member{ID: 3, Store: storeOf(3, 2)}})
	p := leaderAfterPause(t, 0)
	c := p.h.node.config
	for late := 0; ; late++ {
		require.Less(t, late, 100)
		p.now = p.h.node.Deadline() + c.ElectionTimeoutMin/2 + time.Millisecond
		p.h.node.Tick(p.now)
		p.h.endTurn()
		p.receiveAck(2, p.h.node.terms.last())
		require.Equal(t, RoleLeader, p.h.node.role)
		if p.h.changeMembership(replace) == nil {
			return
		}
	}
}

// A pause of the leader does not count toward the timeout for a new member.
func TestLeaderPauseDoesNotAbortAMembershipChange(t *testing.T) {
	p := leaderAfterPause(t, 0)
	n := p.h.node
	require.NoError(t, p.h.changeMembership(changeRequest(Change{Kind: ChangeAddVoter, Member: Member{ID: 4, Store: storeOf(4, 1)}})))
	p.receiveAck(2, n.terms.last())
	require.True(t, n.membership().Changing())
	p.now += 100 * n.config.JoinTimeout
	n.Tick(p.now)
	p.h.endTurn()
	p.receiveAck(2, n.terms.last())
	require.True(t, n.membership().Changing())
	p.respondFor(n.config.JoinTimeout+n.config.HeartbeatInterval, 2, 3)
	require.False(t, n.membership().Changing(), "the newcomer has had its time")
}
