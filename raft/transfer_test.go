package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests cover leadership transfers (dissertation 3.10), priorities, and leaders whose disks hang.

// leaderInTransfer returns a leader of three servers that has started a transfer. Its followers have the whole log.
func leaderInTransfer(t *testing.T, to ServerID) *scriptedCluster {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.takeSentTo(2)
	p.takeSentTo(3)
	require.NoError(t, p.h.node.TransferLeadership(p.now, to))
	p.h.endTurn()
	return p
}

// respondFor runs the cluster for d while the given followers respond. They acknowledge only the entries that existed
// at the start of the call.
func (p *scriptedCluster) respondFor(d time.Duration, from ...ServerID) {
	match := p.h.node.terms.last()
	for end := p.now + d; p.now < end; {
		for _, id := range from {
			if p.h.node.role == RoleLeader {
				p.receiveAck(id, match)
			}
		}
		p.runFor(min(20*time.Millisecond, end-p.now))
	}
}

// Dissertation 3.10: the leader accepts no proposals and sends the target the missing entries. Only then does it send
// the TransferRequest, which names its last entry.
func TestTransferWaitsUntilTheTargetHasTheWholeLog(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	_, err := p.h.propose(3)
	require.NoError(t, err)
	require.NoError(t, p.h.node.TransferLeadership(p.now, 2))
	p.h.endTurn()
	_, err = p.h.propose(1)
	require.ErrorIs(t, err, ErrTransferring)
	p.respondFor(100*time.Millisecond, 3)
	p.receiveAck(2, 3)
	require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
	p.receiveAck(2, 4)
	requests := p.takeSentTo(2, MessageTransferRequest)
	require.Len(t, requests, 1)
	require.Equal(t, term, requests[0].Term)
	require.EqualValues(t, 4, requests[0].LastIndex)
	require.Equal(t, term, requests[0].LastTerm)
	require.Empty(t, p.takeSentTo(3, MessageTransferRequest))
}

// Dissertation 3.10: after an election timeout, the leader accepts proposals again. Proposals during the transfer were
// refused, so none was silently lost (rabbitmq/ra#228).
func TestUnansweredTransferEndsAfterAnElectionTimeout(t *testing.T) {
	p := leaderInTransfer(t, 2)
	p.respondFor(p.h.node.config.ElectionTimeoutMax-time.Millisecond, 2, 3)
	_, err := p.h.propose(1)
	require.ErrorIs(t, err, ErrTransferring)
	require.Empty(t, p.h.transferEnds)
	p.respondFor(time.Millisecond, 3)
	require.Equal(t, []TransferEnded{{To: 2, Err: ErrTransferTimeout}}, p.h.transferEnds)
	_, err = p.h.propose(1)
	require.NoError(t, err)
	require.Greater(t, len(p.takeSentTo(2, MessageTransferRequest)), 3, "it was repeated with the heartbeats: messages get lost")
}

// A new term ends the transfer, and the end is reported once.
func TestTransferEndsWithItsTerm(t *testing.T) {
	p := leaderInTransfer(t, 2)
	p.receive(2, Message{Type: MessageVoteRequest, Term: 2, LastIndex: 1, LastTerm: 1, Forced: true})
	require.Equal(t, RoleFollower, p.h.node.role)
	require.Equal(t, []TransferEnded{{To: 2}}, p.h.transferEnds)
	p.runFor(2 * time.Millisecond)
	votes := p.takeSentTo(2, MessageVoteResponse)
	require.Len(t, votes, 1)
	require.False(t, votes[0].Reject, "a forced vote is given although a leader is heard, by the leader itself, too (canonical/raft#139)")
}

func TestTransferToAnIneligibleServerIsRefused(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	require.ErrorIs(t, p.h.node.TransferLeadership(p.now, 2), ErrNotLeader)
	p.becomeLeader(2)
	for name, to := range map[string]ServerID{"itself": 1, "not heard of": 3, "no member": 9} {
		require.ErrorIs(t, p.h.node.TransferLeadership(p.now, to), ErrTransferTarget, name)
	}
	_, err := p.h.propose(1)
	require.NoError(t, err, "nothing was begun")
	require.NoError(t, p.h.node.TransferLeadership(p.now, 2))
	require.ErrorIs(t, p.h.node.TransferLeadership(p.now, 0), ErrTransferOpen)
	one := startScripted(t, 1, nil, nil)
	one.becomeLeader()
	require.ErrorIs(t, one.h.node.TransferLeadership(one.now, 0), ErrTransferTarget)
}

// Without a target, the leader prefers complete logs, and then the highest priority. If that server does not take over,
// the leader tries the next one.
func TestTransferWithoutATargetTriesTheNextBestServer(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: 1, Priority: 4, LastIndex: 1})
	require.NoError(t, p.h.node.TransferLeadership(p.now, 0))
	p.h.endTurn()
	require.Len(t, p.takeSentTo(3, MessageTransferRequest), 1)
	require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
	p.respondFor(p.h.node.config.ElectionTimeoutMin/2+p.h.node.config.HeartbeatInterval, 2, 3)
	require.NotEmpty(t, p.takeSentTo(2, MessageTransferRequest))
}

// followerAskedToTakeOver starts a follower of server 2 with three entries, and delivers m to it as a TransferRequest.
func followerAskedToTakeOver(t *testing.T, m Message) *scriptedCluster {
	p := startFollower(t, 2, 1, 1, 2)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 2, Confirmed: 1})
	m.Type = MessageTransferRequest
	p.receive(2, m)
	return p
}

// Dissertation 3.10: the target skips the pre-vote, and sends vote requests that voters grant even though they have a
// leader.
func TestTransferTargetCampaignsImmediately(t *testing.T) {
	p := followerAskedToTakeOver(t, Message{Term: 2, LastIndex: 3, LastTerm: 2})
	require.Equal(t, RoleCandidate, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	requests := p.takeSentTo(3, MessageVoteRequest)
	require.Len(t, requests, 1)
	require.True(t, requests[0].Forced)
	require.EqualValues(t, 3, requests[0].Term)
	p.h.expireElectionTimer() // The election has failed, so the next attempt starts with a normal pre-vote.
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: 4})
	p.runFor(2 * time.Millisecond)
	requests = p.takeSentTo(3, MessageVoteRequest)
	require.Len(t, requests, 1)
	require.False(t, requests[0].Forced)
}

// A request is dropped if it is late or names an entry that the target lacks. A late request would depose a healthy
// leader. A target without the last entries could be elected by other servers that also lack them.
func TestTargetDropsATransferRequestThatItCannotAccept(t *testing.T) {
	for name, m := range map[string]Message{
		"an older term": {Term: 1, LastIndex: 3, LastTerm: 2}, "a newer term": {Term: 3, LastIndex: 3, LastTerm: 2},
		"a longer log": {Term: 2, LastIndex: 4, LastTerm: 2}, "another log": {Term: 2, LastIndex: 3, LastTerm: 1},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, RoleFollower, followerAskedToTakeOver(t, m).h.node.role)
		})
	}
	p := startFollower(t, 2, 1, 1, 2)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	p.receive(3, Message{Type: MessageTransferRequest, Term: 2, LastIndex: 3, LastTerm: 2})
	require.Equal(t, RoleFollower, p.h.node.role, "only its leader says that")
}

// A forced vote still requires an up-to-date log (dissertation 3.6.1), and there is still only one vote per term.
func TestForcedVoteStillChecksTheLogAndTheTerm(t *testing.T) {
	p := startFollower(t, 2, 1, 1, 2)
	ask := func(from ServerID, last Index) bool {
		p.receive(from, Message{Type: MessageVoteRequest, Term: 3, LastIndex: last, LastTerm: 2, Forced: true})
		p.runFor(2 * time.Millisecond)
		votes := p.takeSentTo(from, MessageVoteResponse)
		require.Len(t, votes, 1)
		return !votes[0].Reject
	}
	require.False(t, ask(2, 2))
	require.True(t, ask(3, 3))
	require.False(t, ask(2, 3))
}

// A leader transfers to a caught-up voter with a higher priority, but only after it has led for a while.
func TestLeaderTransfersToAVoterWithAHigherPriority(t *testing.T) {
	for _, priority := range []uint8{1, 2} {
		p := startScripted(t, 3, func(g *Config) { g.Priority = 1 }, nil)
		term := p.becomeLeader(2, 3)
		wait := transferDelayTimeouts * p.h.node.config.ElectionTimeoutMax
		say := func() {
			p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, Priority: priority})
		}
		for end := p.now + wait - 50*time.Millisecond; p.now < end; p.runFor(50 * time.Millisecond) {
			say()
		}
		require.Empty(t, p.takeSentTo(3, MessageTransferRequest))
		p.runFor(60 * time.Millisecond)
		say()
		require.Len(t, p.takeSentTo(3, MessageTransferRequest), int(priority)-1)
	}
}

// A server that cannot lead reports no priority. Otherwise a server with a hung disk would be offered leadership again
// and again.
func TestOnlyAServerThatCanLeadReportsItsPriority(t *testing.T) {
	for _, need := range []bool{false, true} {
		p := startScripted(t, 3, func(g *Config) { g.Priority = 7 }, nil)
		p.h.node.NeedSnapshot(p.now, need)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
		p.runFor(2 * time.Millisecond)
		answers := p.takeSentTo(2, MessageHeartbeatResponse)
		require.Len(t, answers, 1)
		require.Equal(t, map[bool]uint8{false: 7, true: 0}[need], answers[0].Priority)
	}
}

// If leadership soon returns after each transfer, the leader waits longer each time. The preferred server may be unable
// to reach any server but this leader.
func TestFailedPriorityTransfersBackOff(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	base := transferDelayTimeouts * n.config.ElectionTimeoutMax
	for round := range transferBackoffMax + 2 {
		p.becomeLeader(2, 3)
		wait := n.leadership.nextPriorityTransferAt - p.now
		require.InDelta(t, base<<min(round, transferBackoffMax), wait, float64(20*time.Millisecond))
		for n.leadership.transfer == nil {
			p.receive(3, Message{Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Priority: 1})
			p.runFor(50 * time.Millisecond)
		}
		p.receive(3, Message{Type: MessageVoteRequest, Term: n.hardState.Term + 1, LastIndex: n.terms.last(), LastTerm: n.hardState.Term, Forced: true})
		require.Equal(t, RoleFollower, n.role)
		p.runFor(2 * time.Millisecond)
	}
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: n.hardState.Term, Round: 1})
	for end := p.now + 3*n.priorityTransferDelay(); p.now < end; p.runFor(100 * time.Millisecond) {
		p.receive(3, Message{Type: MessageHeartbeatRequest, Term: n.hardState.Term, Round: 1})
	}
	p.becomeLeader(2, 3)
	require.InDelta(t, base, n.leadership.nextPriorityTransferAt-p.now, float64(20*time.Millisecond), "it led for long: that was no vain attempt")
}

// hangDiskFor blocks the leader's disk with a save pending, and runs the cluster for d while the given followers
// respond.
func hangDiskFor(p *scriptedCluster, d time.Duration, from ...ServerID) {
	p.h.diskStalled = true
	_, err := p.h.propose(1)
	require.NoError(p.t, err)
	p.h.endTurn()
	p.respondFor(d, from...)
}

// A leader whose disk hangs transfers leadership. If no server takes over, it steps down anyway, and does not campaign
// until the disk works again (hashicorp/raft#503). None of the messages involved waits for the disk.
func TestLeaderWithAHungDiskTransfersLeadership(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	most := p.h.node.config.ElectionTimeoutMax
	hangDiskFor(p, most+20*time.Millisecond, 2, 3)
	require.True(t, p.h.node.Status().StorageHung)
	require.NotEmpty(t, append(p.takeSentTo(2, MessageTransferRequest), p.takeSentTo(3, MessageTransferRequest)...))
	p.respondFor(most, 2, 3)
	require.Equal(t, RoleFollower, p.h.node.role)
	require.Len(t, p.h.transferEnds, 1)
	require.ErrorIs(t, p.h.transferEnds[0].Err, ErrTransferUnknown)
	require.False(t, p.startsElection())
	p.runFor(10 * most)
	require.Equal(t, RoleFollower, p.h.node.role)
	p.h.diskStalled = false
	p.h.completeSave()
	require.True(t, p.startsElection())
}

// A client that keeps requesting a transfer that fails must not keep a leader with a hung disk in office.
func TestRepeatedTransferRequestsDoNotKeepALeaderWithAHungDisk(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	n, most := p.h.node, p.h.node.config.ElectionTimeoutMax
	hangDiskFor(p, 0)
	began := p.now
	for n.role == RoleLeader {
		if err := n.TransferLeadership(p.now, 2); err != nil {
			require.ErrorIs(t, err, ErrTransferOpen)
		}
		p.h.endTurn()
		p.respondFor(5*time.Millisecond, 2, 3)
		require.Less(t, p.now-began, 3*most)
	}
}

// Each completed save restarts the timer for a hung disk, so a slow disk does not count as hung. A pause of the process
// does not count either.
func TestSlowDiskOrPauseDoesNotCountAsAHungDisk(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	most := p.h.node.config.ElectionTimeoutMax
	for range 6 {
		hangDiskFor(p, most-40*time.Millisecond, 2, 3)
		require.False(t, p.h.node.Status().StorageHung)
		_, err := p.h.propose(1) // One save is always pending.
		require.NoError(t, err)
		p.h.endTurn()
		p.h.completeSave()
		p.h.endTurn()
	}
	p.now += 10 * most
	p.h.endTurn()
	require.False(t, p.h.node.Status().StorageHung)
}

// A machine with a hung disk may also be late in every turn. Only the first pause restarts the timer for a hung disk.
func TestHungDiskIsDetectedEvenIfEveryTurnIsLate(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	g := p.h.node.config
	hangDiskFor(p, 0)
	began := p.now
	late := func() {
		p.now = p.h.node.Deadline() + g.ElectionTimeoutMin/2 + time.Millisecond
		p.h.endTurn()
		for _, id := range []ServerID{2, 3} {
			p.receiveAck(id, p.h.node.terms.last())
		}
		require.Equal(t, RoleLeader, p.h.node.role)
	}
	for !p.h.node.Status().StorageHung {
		late()
		require.Less(t, p.now-began, 3*g.ElectionTimeoutMax)
	}
	require.NotEmpty(t, append(p.takeSentTo(2, MessageTransferRequest), p.takeSentTo(3, MessageTransferRequest)...))
}

// A server that is paused repeatedly does not have a hung disk if saves complete between the pauses.
func TestRepeatedPausesDoNotCountAsAHungDiskIfSavesComplete(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	for range 3 {
		hangDiskFor(p, 0)
		p.now += 10 * p.h.node.config.ElectionTimeoutMax
		p.h.endTurn()
		require.False(t, p.h.node.Status().StorageHung)
		p.receiveAck(2, p.h.node.terms.last())
		p.h.diskStalled = false
		p.h.completeSave()
	}
}

// If there is no other voter, stepping down would only cause an outage.
func TestOnlyVoterKeepsLeadershipWhileItsStorageHangs(t *testing.T) {
	learner := membersOf(1)
	learner.Learners = []Member{{ID: 2, Store: storeOf(2, 1)}}
	p := followerWithoutLeader(t, 1, 1, membershipEntry(1, learner))
	term := p.becomeLeader()
	most := p.h.node.config.ElectionTimeoutMax
	hangDiskFor(p, 3*most, 2)
	require.True(t, p.h.node.Status().StorageHung)
	require.Equal(t, RoleLeader, p.h.node.role)
	require.Equal(t, term, p.h.node.hardState.Term)
	require.Nil(t, p.h.node.leadership.transfer)
}

// After StepDown, the server waits longer than the others before it campaigns.
func TestStepDownLetsOtherServersCampaignFirst(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.node.StepDown(p.now))
	p.h.endTurn()
	require.Equal(t, RoleFollower, p.h.node.role)
	require.GreaterOrEqual(t, p.h.node.Deadline()-p.now, 2*p.h.node.config.ElectionTimeoutMax)
	require.ErrorIs(t, p.h.node.StepDown(p.now), ErrNotLeader)
}

// The transfer ends immediately if no server can take over. If one server remains, the leader tries it.
func TestTransferWithoutATargetEndsIfNoServerIsReachable(t *testing.T) {
	p := leaderInTransfer(t, 0)
	first := p.h.node.leadership.transfer.target.id
	p.h.node.Unreachable(p.now, first, StoreID{})
	p.h.endTurn()
	require.Empty(t, p.h.transferEnds)
	require.Equal(t, 5-first, p.h.node.leadership.transfer.target.id)
	p.h.node.Unreachable(p.now, 5-first, StoreID{})
	p.h.endTurn()
	require.Equal(t, []TransferEnded{{To: 5 - first, Err: ErrTransferTarget}}, p.h.transferEnds)
	require.Equal(t, RoleLeader, p.h.node.role)
	_, err := p.h.propose(1)
	require.NoError(t, err)
}

// A reconnect does not end a transfer to a server that the caller chose.
func TestTransferToAChosenServerSurvivesAReconnect(t *testing.T) {
	p := leaderInTransfer(t, 2)
	p.h.node.Unreachable(p.now, 2, StoreID{})
	p.h.endTurn()
	require.Empty(t, p.h.transferEnds)
	p.takeSentTo(2)
	p.respondFor(2*p.h.node.config.HeartbeatInterval, 2, 3)
	require.NotEmpty(t, p.takeSentTo(2, MessageTransferRequest))
}

// A server's last response arrives on the inbound connection, and may be processed after the outbound connection has
// failed.
func TestLateResponseDoesNotMakeADisconnectedServerASuccessor(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	round := p.h.node.leadership.round
	for _, id := range []ServerID{2, 3} {
		p.h.node.Unreachable(p.now, id, StoreID{})
		p.receiveAck(id, p.h.node.terms.last())
	}
	require.Equal(t, round, p.h.node.leadership.round)
	require.ErrorIs(t, p.h.node.TransferLeadership(p.now, 0), ErrTransferTarget)
	p.runFor(p.h.node.config.HeartbeatInterval)
	require.Greater(t, p.h.node.leadership.round, round)
	p.receiveAck(3, p.h.node.terms.last())
	require.NoError(t, p.h.node.TransferLeadership(p.now, 0), "who answers what was sent later is there")
	require.EqualValues(t, 3, p.h.node.bestSuccessor(nil).member.ID)
}

// If leadership ends within the same term, no successor has taken over, so the transfer has failed.
func TestTransferFailsIfTheLeaderStepsDownWithinItsTerm(t *testing.T) {
	p := leaderInTransfer(t, 2)
	term := p.h.node.hardState.Term
	p.runFor(p.h.node.config.ElectionTimeoutMax)
	require.Equal(t, RoleFollower, p.h.node.role)
	require.Equal(t, term, p.h.node.hardState.Term)
	require.Equal(t, []TransferEnded{{To: 2, Err: ErrTransferUnknown}}, p.h.transferEnds)

	p = leaderInTransfer(t, 2)
	require.NoError(t, p.h.node.StepDown(p.now))
	p.h.endTurn()
	require.Equal(t, []TransferEnded{{To: 2, Err: ErrTransferUnknown}}, p.h.transferEnds)
}

func TestTransferWaitsBrieflyForTheLastEntriesToCommit(t *testing.T) {
	for name, then := range map[string]func(*scriptedCluster){
		"they commit": func(p *scriptedCluster) { p.receiveAck(3, 4) },
		"they do not": func(p *scriptedCluster) { p.runFor(2 * p.h.node.config.HeartbeatInterval) },
	} {
		t.Run(name, func(t *testing.T) {
			p := startScripted(t, 5, nil, nil)
			p.becomeLeader(2, 3, 4, 5)
			_, err := p.h.propose(3)
			require.NoError(t, err)
			require.NoError(t, p.h.node.TransferLeadership(p.now, 2))
			p.h.endTurn()
			p.receiveAck(2, 4)
			p.runFor(p.h.node.config.HeartbeatInterval / 2)
			require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
			then(p)
			require.NotEmpty(t, p.takeSentTo(2, MessageTransferRequest))
		})
	}
}

func TestWriteThatWaitsBehindOtherGroupsIsNotHung(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	writeTime := p.h.node.config.ElectionTimeoutMax * 2 / 3
	hangDiskFor(p, writeTime, 2, 3)
	p.h.node.SetStorageProgress(p.now)
	for _, want := range []bool{false, true} {
		p.respondFor(writeTime, 2, 3)
		require.Equal(t, want, p.h.node.Status().StorageHung)
	}
}
