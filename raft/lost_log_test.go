package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// followerWithLostLog starts server 1 with three entries. The leader, server 2, then notifies it that it has lost
// acknowledged entries.
func followerWithLostLog(t *testing.T) *scriptedCluster {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, logOf(1, 1, 1))
	})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	p.receive(2, Message{Type: MessageRefusal, Refusal: RefusalLostLog})
	p.runFor(2 * time.Millisecond) // Wait until the Lost flag is saved.
	p.takeSentTo(2)
	return p
}

// Only one leader can detect the loss, so the server must remember it under later leaders and after a restart.
// Otherwise it could help to elect a server that never had the lost entries.
func TestServerWithALostLogNeverVotesOrAcknowledgesAgain(t *testing.T) {
	for _, restart := range []bool{false, true} {
		p := followerWithLostLog(t)
		if restart {
			p.h.crash(0)
			p.h.start()
		}
		p.receive(3, Message{Type: MessagePreVoteRequest, Term: 5, LastIndex: 9, LastTerm: 4})
		p.receive(3, Message{Type: MessageVoteRequest, Term: 5, LastIndex: 9, LastTerm: 4})
		p.runFor(2 * time.Millisecond)
		for _, answer := range p.takeSentTo(3, MessagePreVoteResponse, MessageVoteResponse) {
			require.True(t, answer.Reject, "%v", answer.Type)
		}
		p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 5, Round: 1})
		p.receive(3, Message{Type: MessageAppendRequest, Term: 5, PrevIndex: 3, PrevTerm: 1, First: 4, Next: 4, Round: 1})
		p.receive(3, Message{Type: MessageTransferRequest, Term: 5, LastIndex: 3, LastTerm: 1})
		p.runFor(2 * time.Millisecond)
		require.Empty(t, p.takeSentTo(3), "a leader would take that for an acknowledgement")
		require.EqualValues(t, 3, p.h.node.leader.id, "it may still say who leads")
		p.h.expireElectionTimer()
		require.Equal(t, RoleFollower, p.h.node.role)
		require.Equal(t, RefusalLostLog, p.h.node.Status().Refused.Reason)
	}
}

// A server that has lost log entries must not remain the leader.
func TestLeaderStepsDownWhenItLearnsThatItLostItsLog(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2)
	p.receive(3, Message{Type: MessageRefusal, Refusal: RefusalLostLog})
	require.Equal(t, RoleFollower, p.h.node.role)
}

// An old copy of a store may have a membership that excludes the server. Status reports the lost log instead, until a
// peer confirms the removal.
func TestStatusReportsALostLogInsteadOfAnOutdatedRemoval(t *testing.T) {
	p := followerWithoutLeader(t, 1, 2, membershipEntry(1, membersOf(1, 2, 3)), membershipEntry(1, membersOf(2, 3)))
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	p.receive(2, Message{Type: MessageRefusal, Refusal: RefusalLostLog})
	require.True(t, p.h.node.hardState.Lost)
	require.Equal(t, Refused{By: 2, Reason: RefusalLostLog}, p.h.node.Status().Refused)
	p.receiveRemovalNotice(2, 1, 9)
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
}

// The notice is ignored if it comes from a non-member, or if it is addressed to the server's previous store.
func TestLostLogNoticeFromANonMemberIsIgnored(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	for _, m := range []Message{
		{From: 2, FromStore: storeOf(2, 7)}, {From: 9, FromStore: storeOf(9, 1)}, {From: 2, FromStore: storeOf(2, 1), ToStore: storeOf(1, 7)},
	} {
		m.Type, m.Group, m.To, m.Refusal = MessageRefusal, DefaultGroup, 1, RefusalLostLog
		p.h.step(m)
		p.h.endTurn()
		require.False(t, p.h.node.hardState.Lost)
	}
}

// An old copy of a store may not list the current leader, because the entry that added the leader is among the lost
// ones.
func TestLostLogNoticeFromAnUnlistedLeaderIsAccepted(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, logOf(1, 1, 1))
	})
	refusal := Message{Type: MessageRefusal, Refusal: RefusalLostLog}
	p.receive(7, refusal)
	require.False(t, p.h.node.hardState.Lost, "a stranger")
	p.receive(7, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	p.receive(7, refusal)
	p.runFor(2 * time.Millisecond)
	require.True(t, p.h.node.hardState.Lost)
}

// The notice names the store, in case the server's disk is replaced before the notice arrives.
func TestLostLogNoticeIsAddressedToTheAffectedStore(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.takeSentTo(2)
	p.receive(2, Message{Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: 1, Round: p.h.node.leadership.round})
	refusals := p.takeSentTo(2, MessageRefusal)
	require.Len(t, refusals, 1)
	require.Equal(t, RefusalLostLog, refusals[0].Refusal)
	require.Equal(t, storeOf(2, 1), refusals[0].ToStore)
}

// A bootstrap request that arrives after the bootstrap gets RefusalLostBootstrap. A server that does have the bootstrap
// record ignores that refusal.
func TestDelayedBootstrapRequestDoesNotMarkTheSenderAsLost(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.receive(2, Message{Type: MessageBootstrapRequest})
	refusals := p.takeSentTo(2, MessageRefusal)
	require.Len(t, refusals, 1)
	p.receive(2, Message{Type: MessageRefusal, Refusal: refusals[0].Refusal})
	require.False(t, p.h.node.hardState.Lost)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	require.Zero(t, p.h.node.Status().Refused)
}

// The lost data may have included the bootstrap record, and no server may take part in a second bootstrap. Here, the
// server with the lowest id neither proposes nor confirms a record, and Status reports why.
func TestServerWithALostLogDoesNotBootstrapAgain(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.bootstrap = HardState{Lost: true}, Birth{}
	})
	require.False(t, p.h.node.bootstrapped)
	p.runFor(time.Second)
	birth := p.hosts[1].disk.bootstrap
	birth.Complete = false
	p.receive(2, Message{Type: MessageBootstrapRequest})
	p.receive(2, Message{Type: MessageBootstrapRequest, Birth: birth})
	p.receive(2, Message{Type: MessageBootstrapResponse, Birth: birth})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 3, Round: 1})
	p.runFor(time.Second)
	require.Empty(t, p.takeSentTo(2))
	require.Empty(t, p.takeSentTo(3))
	require.True(t, p.h.node.bootstrap.record.IsZero())
	require.Equal(t, Refused{By: 1, Reason: RefusalLostLog}, p.h.node.Status().Refused)
}

// A server that has only its bootstrap record left has no term, and peers drop responses without a term.
func TestServerWithALostLogSendsNoRejectionWithoutATerm(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) { d.hardState = HardState{Lost: true} })
	p.runFor(time.Millisecond)
	p.takeSentTo(3)
	p.receive(3, Message{Type: MessagePreVoteRequest, Term: 2, LastIndex: 1, LastTerm: 1})
	p.runFor(2 * time.Millisecond)
	require.Empty(t, p.takeSentTo(3, MessagePreVoteResponse))
	// This request gives the server a term.
	p.receive(3, Message{Type: MessageVoteRequest, Term: 2, LastIndex: 1, LastTerm: 1})
	p.runFor(2 * time.Millisecond)
	require.True(t, p.takeSentTo(3, MessageVoteResponse)[0].Reject)
}
