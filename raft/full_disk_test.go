package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// reportDiskState delivers a follower's response to the latest heartbeat, which reports whether its disk is full. The
// follower's log ends where the leader's does.
func (p *scriptedCluster) reportDiskState(id ServerID, full bool) {
	n := p.h.node
	p.receive(id, Message{
		Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Applied: n.commit, Full: full,
		Match: n.terms.last(), LastIndex: n.terms.last(), LastTerm: n.terms.lastTerm(),
	})
}

// reportDiskStatesFor runs the cluster for d, while each server in full answers heartbeats with its disk state.
func (p *scriptedCluster) reportDiskStatesFor(d time.Duration, full map[ServerID]bool) {
	for end := p.now + d; p.now < end && p.h.node.role == RoleLeader; p.runFor(20 * time.Millisecond) {
		for id := ServerID(2); id <= 5; id++ {
			if says, answers := full[id]; answers {
				p.reportDiskState(id, says)
			}
		}
	}
}

func (p *scriptedCluster) setFull(full bool) {
	p.h.node.SetFull(p.now, full)
	p.h.endTurn()
}

// With three servers, one full disk does not stop writes, but any two full disks do.
func TestLeaderBecomesReadOnlyWhenAMajorityOfDisksIsFull(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	require.False(t, p.h.node.ReadOnly())
	p.reportDiskState(2, true)
	require.False(t, p.h.node.ReadOnly(), "1 and 3 have room")
	p.reportDiskState(3, true)
	require.True(t, p.h.node.ReadOnly())
	require.True(t, p.h.node.Status().ReadOnly)
	p.reportDiskState(2, false)
	require.False(t, p.h.node.ReadOnly(), "it ends by itself")
	require.True(t, p.h.node.Status().Progress[1].Full)
}

// An unreachable server stores no entries, so it does not count toward a majority with free space.
func TestUnreachableServerDoesNotCountAsHavingFreeSpace(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.reportDiskStatesFor(p.h.node.config.ElectionTimeoutMax/2, map[ServerID]bool{2: true})
	require.False(t, p.h.node.ReadOnly(), "3 has answered a moment ago")
	p.reportDiskStatesFor(p.h.node.config.ElectionTimeoutMax, map[ServerID]bool{2: true})
	require.True(t, p.h.node.ReadOnly(), "what commits now commits with the full disk of 2")
	require.Equal(t, RoleLeader, p.h.node.role)
}

// Servers that use protocol 1 do not report their disk state. Writes must continue with them.
func TestServersThatReportNoDiskStateCountAsHavingFreeSpace(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.setFull(true)
	for range 3 {
		for id := ServerID(2); id <= 3; id++ {
			p.receive(id, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round})
		}
		p.runFor(100 * time.Millisecond)
	}
	require.False(t, p.h.node.ReadOnly())
	require.Nil(t, p.h.node.leadership.transfer, "their disks may be as full: it would help nobody that this leader goes")
}

func TestLeaderWithAFullDiskTransfersToAServerWithFreeSpace(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.reportDiskState(2, true)
	p.reportDiskState(3, false)
	p.takeSentTo(2)
	p.setFull(true)
	require.Len(t, p.takeSentTo(3, MessageTransferRequest), 1)
	require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
}

// If all disks are full, leadership must not rotate among the servers.
func TestLeaderStaysIfAllDisksAreFull(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.reportDiskState(2, true)
	p.reportDiskState(3, true)
	p.setFull(true)
	p.reportDiskStatesFor(10*time.Second, map[ServerID]bool{2: true, 3: true})
	require.Equal(t, RoleLeader, p.h.node.role)
	require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
	require.Empty(t, p.takeSentTo(3, MessageTransferRequest))
}

// A server with a full disk does not get leadership because of its priority. It would only transfer it away again.
func TestPriorityTransferSkipsAServerWithAFullDisk(t *testing.T) {
	for _, full := range []bool{true, false} {
		p := startScripted(t, 3, nil, nil)
		term := p.becomeLeader(2, 3)
		for end := p.now + 2*p.h.node.priorityTransferDelay(); p.now < end && p.h.node.leadership.transfer == nil; p.runFor(20 * time.Millisecond) {
			p.reportDiskState(2, false)
			n := p.h.node
			p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: n.leadership.round, Priority: 7, Applied: n.commit, Full: full, Match: n.terms.last()})
		}
		require.Equal(t, !full, p.h.node.leadership.transfer != nil)
	}
}

// A full follower's reserve is preserved while the other voters can commit without it. The follower receives all
// entries as soon as it is needed for a quorum.
func TestFullFollowerGetsNoEntriesWhileOthersFormAQuorum(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.reportDiskState(3, false)
	p.reportDiskState(2, true)
	p.takeSentTo(2)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	require.Empty(t, p.takeSentTo(2, MessageAppendRequest))
	require.NotEmpty(t, p.takeSentTo(3, MessageAppendRequest))
	n := p.h.node
	p.receive(3, Message{Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Applied: n.commit, Full: true})
	require.True(t, n.ReadOnly())
	sent := p.takeSentTo(2, MessageAppendRequest)
	require.NotEmpty(t, sent, "what is in the log is for everybody")
	require.Equal(t, n.terms.next, sent[len(sent)-1].Next)
}

// The heartbeat response carries the value that was passed to SetFull.
func TestFollowerReportsThatItsDiskIsFull(t *testing.T) {
	p := startFollower(t, 2, 1, 1, 2)
	for _, full := range []bool{true, false} {
		p.h.node.SetFull(p.now, full)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 2, Confirmed: 1})
		answers := p.takeSentTo(2, MessageHeartbeatResponse)
		require.NotEmpty(t, answers)
		require.Equal(t, full, answers[len(answers)-1].Full)
	}
}

// A server with free space cannot help to commit if its disk hangs or it is far behind. Until it recovers, the full
// follower must receive all entries, or a new leader could not even serve a read. New commands are refused, because
// they would use up that follower's reserve.
func TestFullFollowerGetsEntriesIfAnotherFollowerIsStalled(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	n := p.h.node
	p.reportDiskState(3, false)
	p.reportDiskState(2, true)
	p.takeSentTo(2)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	stuck := n.terms.last() - 1
	answer := func(d time.Duration) {
		for end := p.now + d; p.now < end; p.runFor(20 * time.Millisecond) {
			p.receive(2, Message{
				Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Applied: n.commit, Full: true,
				Match: stuck, LastIndex: stuck, LastTerm: n.hardState.Term,
			})
			p.receive(3, Message{
				Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Applied: n.commit,
				// The follower has received the entry but has not saved it.
				Match: stuck, LastIndex: n.terms.last(), LastTerm: n.hardState.Term,
			})
		}
	}
	answer(n.config.ElectionTimeoutMax / 2)
	require.Empty(t, p.takeSentTo(2, MessageAppendRequest))
	require.False(t, n.ReadOnly())
	answer(n.config.ElectionTimeoutMax)
	require.NotEmpty(t, p.takeSentTo(2, MessageAppendRequest))
	require.True(t, n.ReadOnly())
	require.Equal(t, RoleLeader, n.role)

	p.reportDiskState(3, false) // The disk of server 3 works again.
	require.False(t, n.ReadOnly())
}

// A leader receives no responses while it is paused. That must not make it refuse commands.
func TestPauseDoesNotMakeTheLeaderReadOnly(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.reportDiskStatesFor(2*p.h.node.config.ElectionTimeoutMax, map[ServerID]bool{2: true, 3: false})
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	p.now += time.Minute
	p.h.node.Tick(p.now)
	p.h.endTurn()
	require.Equal(t, RoleLeader, p.h.node.role)
	require.False(t, p.h.node.ReadOnly())
}
