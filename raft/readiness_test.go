package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// These tests check that leadership goes to a server whose state machine can serve clients.

// reportApplied delivers a heartbeat response from a follower that has the whole log and has executed it up to applied.
// Zero simulates a version that does not report the index.
func (p *scriptedCluster) reportApplied(from ServerID, applied Index) {
	n := p.h.node
	p.receive(from, Message{
		Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Match: n.terms.last(), LastIndex: n.terms.last(),
		LastTerm: n.hardState.Term, Applied: applied,
	})
}

// reportAppliedFor runs the cluster for d, while each follower reports the index that its function returns.
func (p *scriptedCluster) reportAppliedFor(d time.Duration, applied map[ServerID]func() Index) {
	for end := p.now + d; p.now < end && p.h.node.role == RoleLeader; p.runFor(20 * time.Millisecond) {
		for _, id := range []ServerID{2, 3} {
			if at, ok := applied[id]; ok {
				p.reportApplied(id, at())
			}
		}
	}
}

func fixedIndex(i Index) func() Index { return func() Index { return i } }

// busyLeader returns a leader of three servers that has committed 100 entries.
func busyLeader(t *testing.T, change func(*Config)) *scriptedCluster {
	p := startScripted(t, 3, change, nil)
	p.becomeLeader(2, 3)
	_, err := p.h.propose(100)
	require.NoError(t, err)
	p.h.endTurn()
	p.reportAppliedFor(50*time.Millisecond, map[ServerID]func() Index{2: fixedIndex(1), 3: fixedIndex(1)})
	require.EqualValues(t, 101, p.h.node.commit)
	return p
}

func TestTransferGoesToTheServerWhoseStateMachineIsReady(t *testing.T) {
	for name, applied := range map[string]map[ServerID]Index{
		"one still executes its log":  {2: 7, 3: 101},
		"one does not say how far":    {2: 7, 3: 0},
		"both execute, one is nearer": {2: 7, 3: 60},
	} {
		t.Run(name, func(t *testing.T) {
			p := busyLeader(t, nil)
			p.reportAppliedFor(time.Second, map[ServerID]func() Index{2: fixedIndex(applied[2]), 3: fixedIndex(applied[3])})
			id, ready := p.h.node.Successor(0)
			require.EqualValues(t, 3, id)
			require.Equal(t, applied[3] != 60, ready)
			require.NoError(t, p.h.node.TransferLeadership(p.now, 0))
			p.h.endTurn()
			require.Len(t, p.takeSentTo(3, MessageTransferRequest), 1)
			if ready { // The leader retries the ready server before it tries one that could not serve clients.
				p.reportAppliedFor(p.h.node.config.ElectionTimeoutMax/2, map[ServerID]func() Index{2: fixedIndex(applied[2]), 3: fixedIndex(applied[3])})
				require.Empty(t, p.takeSentTo(2, MessageTransferRequest))
			}
		})
	}
}

// Under steady load, every follower lags by the entries that are committed between two of its responses.
func TestFollowerThatKeepsUpWithASteadyLoadIsReady(t *testing.T) {
	slowtest.Mark(t)
	p := busyLeader(t, nil)
	n := p.h.node
	before := n.commit
	for range 100 {
		late := n.commit
		_, err := n.Propose(p.now, KindCommand, 5000, BlockHeaderSize+5000*5)
		require.NoError(t, err)
		p.h.endTurn()
		p.runFor(20 * time.Millisecond)
		p.reportApplied(2, late)
		p.reportApplied(3, before)
	}
	require.Greater(t, n.commit-n.leadership.progressOf(2, storeOf(2, 1)).applied, Index(4000))
	_, ready := n.Successor(2)
	require.True(t, ready)
	_, ready = n.Successor(3)
	require.False(t, ready)
}

// After a restart, a follower has executed less than it reported before.
func TestRestartResetsTheAppliedIndexOfAFollower(t *testing.T) {
	p := busyLeader(t, nil)
	p.reportAppliedFor(time.Second, map[ServerID]func() Index{2: fixedIndex(101), 3: fixedIndex(101)})
	before := p.h.node.leadership.round
	p.reportAppliedFor(100*time.Millisecond, map[ServerID]func() Index{2: fixedIndex(3), 3: fixedIndex(101)})
	// This is a delayed response from before the restart.
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: 1, Round: before, Applied: 101})
	_, ready := p.h.node.Successor(2)
	require.False(t, ready)
}

func TestPriorityTransferWaitsUntilTheTargetIsReady(t *testing.T) {
	p := busyLeader(t, nil)
	n := p.h.node
	say := func(d time.Duration, applied Index) {
		for end := p.now + d; p.now < end; p.runFor(50 * time.Millisecond) {
			p.receive(3, Message{Type: MessageHeartbeatResponse, Term: n.hardState.Term, Round: n.leadership.round, Priority: 9, Applied: applied})
		}
	}
	say(3*transferDelayTimeouts*n.config.ElectionTimeoutMax, 50)
	require.Empty(t, p.takeSentTo(3, MessageTransferRequest))
	say(100*time.Millisecond, n.commit)
	require.NotEmpty(t, p.takeSentTo(3, MessageTransferRequest))
}

// hangStateMachine makes the leader's state machine hang at entry next, in a batch that ends at until.
func (p *scriptedCluster) hangStateMachine(next, until Index) {
	p.h.node.Executing(p.now, next-1, next-1)
	p.h.node.Executing(p.now, next-1, until)
}

func TestLeaderWithAHungStateMachineTransfersToAServerThatIsAhead(t *testing.T) {
	for name, c := range map[string]struct {
		applied map[ServerID]Index
		to      ServerID
	}{
		"one is past it":                      {map[ServerID]Index{2: 50, 3: 101}, 3},
		"it hangs everywhere":                 {map[ServerID]Index{2: 50, 3: 50}, 0},
		"nobody is past the whole job":        {map[ServerID]Index{2: 50, 3: 59}, 0},
		"the others are of an older version":  {map[ServerID]Index{2: 0, 3: 0}, 0},
		"one is past it and the other silent": {map[ServerID]Index{3: 101}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			p := busyLeader(t, nil)
			applied := make(map[ServerID]func() Index)
			for id, index := range c.applied {
				applied[id] = fixedIndex(index)
			}
			p.reportAppliedFor(time.Second, applied)
			p.hangStateMachine(51, 60)
			most := p.h.node.config.ElectionTimeoutMax
			p.reportAppliedFor(most-40*time.Millisecond, applied)
			_, hangs := p.h.node.Hung()
			require.False(t, hangs)
			p.reportAppliedFor(100*time.Millisecond, applied)
			h, hangs := p.h.node.Hung()
			require.True(t, hangs)
			require.Equal(t, Hang{Next: 51, Until: 60, Since: h.Since}, h)
			require.Equal(t, c.to == 2, len(p.takeSentTo(2, MessageTransferRequest)) > 0)
			require.Equal(t, c.to == 3, len(p.takeSentTo(3, MessageTransferRequest)) > 0)
			if c.to == 0 { // The server stays leader and keeps accepting proposals.
				p.reportAppliedFor(10*most, applied)
				require.Equal(t, RoleLeader, p.h.node.role)
				require.Nil(t, p.h.node.leadership.transfer)
				require.Empty(t, p.h.transferEnds)
			}
		})
	}
}

func TestPauseDoesNotCountAsAHungStateMachine(t *testing.T) {
	p := busyLeader(t, nil)
	p.hangStateMachine(51, 60)
	p.now += 10 * p.h.node.config.ElectionTimeoutMax
	p.h.endTurn()
	_, hangs := p.h.node.Hung()
	require.False(t, hangs)
	p.reportAppliedFor(2*p.h.node.config.ElectionTimeoutMax, map[ServerID]func() Index{2: fixedIndex(1), 3: fixedIndex(1)})
	_, hangs = p.h.node.Hung()
	require.True(t, hangs)
}

// The server with the longest log may have to be elected although its state machine is far behind. It transfers
// leadership as soon as a ready server has the whole log.
func TestLeaderWithAnApplyBacklogTransfersToAReadyServer(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.timing.applyDelay = time.Hour // The leader's own state machine makes no progress.
	p.becomeLeader(2, 3)
	n := p.h.node
	require.Less(t, n.executedIndex(), n.leadership.noopIndex)
	require.False(t, n.CanServe())
	p.reportAppliedFor(n.config.ElectionTimeoutMin-40*time.Millisecond, map[ServerID]func() Index{2: fixedIndex(n.leadership.noopIndex), 3: fixedIndex(1)})
	require.Nil(t, n.leadership.transfer, "it may need no more than that itself")
	p.reportAppliedFor(100*time.Millisecond, map[ServerID]func() Index{2: fixedIndex(n.leadership.noopIndex), 3: fixedIndex(1)})
	require.NotEmpty(t, p.takeSentTo(2, MessageTransferRequest))
}

// An apply backlog delays a campaign only once and never causes a vote to be rejected, because the lagging server may
// have the only complete log.
func TestServerWithAnApplyBacklogDelaysItsElectionButVotes(t *testing.T) {
	p := startFollower(t, 2, 1, 1, 2)
	n := p.h.node
	p.h.appliedTo = 1000 // The state machine executes nothing.
	fires := func() { p.runTo(n.election.timeoutAt) }
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1, Confirmed: 0, Commit: 3, PrevIndex: 3, PrevTerm: 2})
	require.EqualValues(t, 3, n.commit)
	fires()
	require.Equal(t, RoleFollower, n.role, "others may stand first")
	p.receive(3, Message{Type: MessagePreVoteRequest, Term: 3, LastIndex: 3, LastTerm: 2})
	answers := p.takeSentTo(3, MessagePreVoteResponse)
	require.Len(t, answers, 1)
	require.False(t, answers[0].Reject)
	fires()
	require.Equal(t, RolePreCandidate, n.role)

	// A server does not wait if it has caught up, or will catch up within the next timeout.
	for _, executed := range []Index{2, 3} {
		p = startFollower(t, 2, 1, 1, 2)
		n = p.h.node
		p.h.appliedTo = 1000
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1, Confirmed: 0, Commit: 3, PrevIndex: 3, PrevTerm: 2})
		n.Executing(p.now, executed, 3)
		p.runTo(n.election.timeoutAt)
		require.Equal(t, RolePreCandidate, n.role)
	}
}
