package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// linkedLeader is a scripted leader whose followers answer heartbeats, but no appends.
type linkedLeader struct {
	*scriptedCluster
	node       *Node
	roundTrips map[ServerID]time.Duration // A follower that is not listed does not answer.
	priorities map[ServerID]uint8
	otherBytes int
	sought     bool
}

func startLinkedLeader(t *testing.T) *linkedLeader {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	l := &linkedLeader{scriptedCluster: p, node: p.h.node, roundTrips: map[ServerID]time.Duration{2: 0, 3: 0}}
	l.answerFor(time.Second)
	return l
}

// answerFor runs for the given time, or until a transfer begins.
func (l *linkedLeader) answerFor(d time.Duration) {
	for end := l.now + d; l.now < end && l.node.leadership.transfer == nil; l.runFor(20 * time.Millisecond) {
		for id := ServerID(2); id <= 3; id++ {
			roundTrip, answers := l.roundTrips[id]
			for _, m := range l.takeSentTo(id, MessageHeartbeatRequest) {
				response := Message{Type: MessageHeartbeatResponse, Term: m.Term, Round: m.Round, Priority: l.priorities[id]}
				if answers {
					l.schedule(l.now+roundTrip, 1, 0, func(*host) { l.receive(id, response) })
				}
			}
		}
		l.sought = l.node.SeekSuccessor(l.otherBytes) || l.sought
	}
}

func (l *linkedLeader) write() {
	_, err := l.h.propose(1)
	require.NoError(l.t, err)
	l.h.endTurn()
}

func (l *linkedLeader) loseAppends(times int, pause time.Duration) {
	for range times {
		l.node.Unreachable(l.now, 2, StoreID{})
		l.node.Unreachable(l.now, 3, StoreID{})
		l.h.endTurn()
		l.answerFor(pause)
	}
}

func (l *linkedLeader) slowDown() {
	for l.roundTrips[2] < time.Second {
		l.roundTrips[2] += 100 * time.Millisecond
		l.roundTrips[3] = l.roundTrips[2]
		l.answerFor(time.Second)
	}
	l.answerFor(slowLeaderWait)
	require.Equal(l.t, RoleLeader, l.node.role)
}

func TestLeaderWhoseEntriesKeepGettingLostStepsDown(t *testing.T) {
	l := startLinkedLeader(t)
	l.write()
	l.loseAppends(3, 5*time.Second)
	require.NotEqual(t, RoleLeader, l.node.role)
	require.Greater(t, l.node.DeclinesUntil(), l.now)
}

func TestStalledLeaderStepsDownWithoutATick(t *testing.T) {
	l := startLinkedLeader(t)
	l.write()
	l.loseAppends(2, 5*time.Second)
	l.loseAppends(1, 0)
	require.NotEqual(t, RoleLeader, l.node.role)
}

func TestOneBrokenConnectionStallsNobodyForMinutes(t *testing.T) {
	l := startLinkedLeader(t)
	l.write()
	l.loseAppends(10, 100*time.Millisecond)
	l.answerFor(4 * time.Minute)
	require.False(t, l.node.Status().Progress[0].Stalled)
	l.answerFor(time.Minute)
	require.NotEqual(t, RoleLeader, l.node.role)
}

func TestStalledLeaderStaysIfTheOthersAreNoQuorum(t *testing.T) {
	l := startLinkedLeader(t)
	delete(l.roundTrips, 3)
	l.write()
	l.loseAppends(4, 5*time.Second)
	require.Equal(t, RoleLeader, l.node.role)
	require.True(t, l.node.Status().Progress[0].Stalled)
	require.False(t, l.node.Status().Progress[1].Stalled, "it is silent")

	l.node.Congested(l.now, l.now, 2, storeOf(2, 1))
	require.False(t, l.node.Status().Progress[0].Stalled, "bytes arrive again")
}

func TestSlowLeaderTransfersOnlyToAMuchFasterMember(t *testing.T) {
	l := startLinkedLeader(t)
	l.slowDown()
	require.True(t, l.sought)
	l.node.OfferSuccessor(l.now, 2, storeOf(2, 1), 500*time.Millisecond)
	require.False(t, l.node.Status().Transferring)
	l.node.OfferSuccessor(l.now, 3, storeOf(3, 1), 100*time.Millisecond)
	require.Equal(t, ServerID(3), l.node.Status().Successor)
}

func TestLeaderThatFillsItsOwnLinksSeeksNoSuccessor(t *testing.T) {
	l := startLinkedLeader(t)
	l.otherBytes = 128 << 10
	l.slowDown()
	require.False(t, l.sought)
	l.node.OfferSuccessor(l.now, 3, storeOf(3, 1), time.Millisecond)
	require.False(t, l.node.Status().Transferring)
}

func TestPriorityWaitsWhileAMemberIsDistantOrDeclines(t *testing.T) {
	l := startLinkedLeader(t)
	l.priorities = map[ServerID]uint8{3: 1}
	l.roundTrips[3] = time.Second
	l.answerFor(20 * time.Second)
	require.False(t, l.node.Status().Transferring)

	l.roundTrips[3] = 0
	l.node.Declined(l.now, 3, storeOf(3, 1), 10*time.Second)
	l.answerFor(9 * time.Second)
	require.False(t, l.node.Status().Transferring)
	l.answerFor(5 * time.Second)
	require.Equal(t, ServerID(3), l.node.Status().Successor)
}

func TestPriorityWaitsForAFreshRoundTrip(t *testing.T) {
	l := startLinkedLeader(t)
	l.priorities = map[ServerID]uint8{3: 1}
	l.answerFor(200 * time.Millisecond)
	delete(l.roundTrips, 3)
	l.answerFor(5 * time.Second)
	l.receiveAck(3, l.node.terms.last())
	require.False(t, l.node.Status().Transferring)
	l.roundTrips[3] = 0
	l.answerFor(time.Second)
	require.Equal(t, ServerID(3), l.node.Status().Successor)
}

func TestPriorityCountsIfAllAreSlow(t *testing.T) {
	l := startLinkedLeader(t)
	l.slowDown()
	l.priorities = map[ServerID]uint8{3: 1}
	l.answerFor(3 * time.Second)
	require.Equal(t, ServerID(3), l.node.Status().Successor)
}

func TestServerDeclinesLongerEachTimeUntilItsLinkHasBeenWell(t *testing.T) {
	var n Node
	for _, seconds := range []time.Duration{30, 60, 120, 240, 480, 960, 960} {
		n.declineLeadership()
		require.Equal(t, seconds*time.Second, n.DeclinesUntil()-n.clock.now)
		n.clock.now = n.DeclinesUntil() + time.Minute
	}
	n.clock.now += time.Hour
	n.declineLeadership()
	require.Equal(t, 30*time.Second, n.DeclinesUntil()-n.clock.now)
}
