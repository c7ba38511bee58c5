package raft

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// startSlow starts three voters with the default timeouts, whose messages and saves take the given times.
func startSlow(t *testing.T, seed uint64, roundTrip, sync time.Duration) *cluster {
	c := newCluster(t, seed)
	c.timing.networkDelay, c.timing.diskDelay = [2]time.Duration{roundTrip / 2, roundTrip / 2}, [2]time.Duration{sync, sync}
	c.addHosts(3, 0, nil)
	c.presetBootstrap()
	c.startAll()
	return c
}

func (c *cluster) awaitLeader(within time.Duration) *host {
	c.runUntil(within, "a leader has committed an entry", func() bool { return c.leader() != nil && c.leader().node.ownTermCommitted() })
	return c.leader()
}

func TestSlowGroupElectsKeepsTransfersAndReplacesALeader(t *testing.T) {
	slowtest.Mark(t)
	const ms = time.Millisecond
	for _, slow := range [][2]time.Duration{{2 * ms, 300 * ms}, {700 * ms, ms}, {700 * ms, 500 * ms}, {2 * ms, 1500 * ms}} {
		t.Run(fmt.Sprint(slow), func(t *testing.T) {
			for seed := range uint64(20) {
				c := startSlow(t, seed, slow[0], slow[1])
				c.awaitLeader(time.Minute)
				c.runFor(5 * time.Second)
				leader := c.awaitLeader(time.Minute)
				term := leader.node.hardState.Term
				for range 10 {
					_, err := leader.propose(1)
					require.NoError(t, err)
					leader.endTurn()
					c.runFor(2 * time.Second)
				}
				require.Equal(t, term, c.leader().node.hardState.Term, "seed %d", seed)

				next := c.host(leader.id%3 + 1)
				require.NoError(t, leader.node.TransferLeadership(c.now, next.id))
				leader.endTurn()
				c.runFor(20 * time.Second)
				require.Equal(t, []TransferEnded{{To: next.id}}, leader.transferEnds, "seed %d", seed)
				require.Same(t, next, c.leader(), "seed %d", seed)

				next.crash(0)
				c.awaitLeader(time.Minute)
			}
		})
	}
}

func TestSilenceAndSingleStallsRaiseNoTimeout(t *testing.T) {
	c := startSlow(t, 1, 2*time.Millisecond, time.Millisecond)
	requireConfigured := func() {
		t.Helper()
		for _, h := range c.hosts {
			require.Equal(t, h.node.config.ElectionTimeoutMin, h.node.timeoutMin(), "server %d", h.id)
		}
	}
	write := func() {
		leader := c.awaitLeader(10 * time.Second)
		_, err := leader.propose(1)
		require.NoError(t, err)
		leader.endTurn()
	}
	for range 3 {
		write()
		c.runFor(time.Second)
	}
	for _, h := range c.hosts {
		if h != c.leader() {
			h.hungUntil = c.now + 3*time.Second
		}
	}
	write()
	c.runFor(4 * time.Second)
	requireConfigured()

	c.timing.lossRate = 1
	c.runFor(10 * time.Second)
	requireConfigured()
}

func TestTimeoutFallsWhenTheNetworkIsFastAgain(t *testing.T) {
	c := startSlow(t, 1, 700*time.Millisecond, time.Millisecond)
	c.awaitLeader(time.Minute)
	c.runFor(5 * time.Second)
	for _, h := range c.hosts {
		require.InDelta(t, 1400*time.Millisecond, h.node.timeoutMin(), float64(10*time.Millisecond))
	}
	c.timing.networkDelay = steadyTiming().networkDelay
	c.runFor(2 * time.Second)
	for _, h := range c.hosts {
		require.Equal(t, h.node.config.ElectionTimeoutMin, h.node.timeoutMin())
	}
}

func TestSlowMinorityDoesNotRaiseTheTimeout(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	answerRounds := func(from ...ServerID) {
		for range 20 {
			p.runFor(p.h.node.config.HeartbeatInterval)
			for _, id := range from {
				for _, m := range p.takeSentTo(id, MessageHeartbeatRequest) {
					p.receive(id, Message{Type: MessageHeartbeatResponse, Term: term, Round: m.Round, Time: int64(id-2) * int64(time.Second)})
				}
			}
		}
	}
	answerRounds(2, 3)
	require.Equal(t, p.h.node.config.ElectionTimeoutMin, p.h.node.timeoutMin())
	answerRounds(3)
	require.GreaterOrEqual(t, p.h.node.timeoutMin(), 4*time.Second, "the quorum now needs the slow disk")
}

func TestRaisedTimeoutHasALimitAndLeavesPromisesAlone(t *testing.T) {
	p := startScripted(t, 3, func(c *Config) { c.ClockDriftPPM = 100 }, nil)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 2, Confirmed: 1, Promise: time.Hour})
	require.Equal(t, RaisedTimeoutMax, p.h.node.timeoutMin())
	p.runFor(10 * time.Millisecond)
	require.Equal(t, p.h.node.config.ElectionTimeoutMin, p.takeSentTo(2, MessageHeartbeatResponse)[0].Promise)
}

// With a long round trip, the leader asks for a lost append several times before the first rejection arrives.
func TestLateRejectionsDoNotSendEntriesAgain(t *testing.T) {
	t.Run("the probe is sent", func(t *testing.T) { rejectTwoChecks(t, true) })
	t.Run("a heartbeat response comes first", func(t *testing.T) { rejectTwoChecks(t, false) })
}

func rejectTwoChecks(t *testing.T, probeIsSent bool) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	match := p.h.node.terms.last()
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	p.takeSentTo(2)
	answerHeartbeat := func(round Round) {
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: round, Match: match, LastIndex: match, LastTerm: term})
	}
	for range 4 * stallHeartbeats {
		p.runFor(p.h.node.config.HeartbeatInterval)
		answerHeartbeat(p.h.node.leadership.round)
	}
	checks := p.takeSentTo(2, MessageAppendRequest)
	require.Len(t, checks, 2)
	var resent []Message
	for _, check := range checks {
		p.h.step(Message{
			Group: DefaultGroup, From: 2, FromStore: storeOf(2, 1), FromRun: 2, To: 1,
			Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: check.PrevIndex, Round: check.Round,
			HintIndex: match, HintTerm: term, LastIndex: match,
		})
		if probeIsSent {
			p.h.endTurn()
		}
		answerHeartbeat(check.Round)
		resent = append(resent, p.takeSentTo(2, MessageAppendRequest)...)
	}
	require.Len(t, resent, 1)
}

// congestFor reports congestion with server 2 five times a second.
func (p *scriptedCluster) congestFor(d time.Duration) {
	for end := p.now + d; p.now < end; p.runFor(200 * time.Millisecond) {
		p.h.node.Congested(p.now, p.now, 2, storeOf(2, 1))
		p.h.endTurn()
	}
}

func TestCongestionPostponesAnElectionButNotForEver(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	p.congestFor(CongestionMax - time.Second)
	require.Equal(t, RoleFollower, p.h.node.role)
	p.congestFor(3 * time.Second)
	require.Equal(t, RolePreCandidate, p.h.node.role)
}

func TestCongestionKeepsALeaderButConfirmsNothing(t *testing.T) {
	p := startScripted(t, 3, func(c *Config) { c.ClockDriftPPM = 100 }, nil)
	p.runFor(p.h.node.config.ElectionTimeoutMin)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.read(1))
	p.congestFor(10 * time.Second)
	require.Equal(t, RoleLeader, p.h.node.role)
	require.Empty(t, p.h.reads)
	_, lease := p.h.node.Lease(p.now)
	require.False(t, lease)
	p.runFor(CongestionGrace + p.h.node.config.ElectionTimeoutMax)
	require.NotEqual(t, RoleLeader, p.h.node.role)
}

// answerHeartbeats lets the followers answer heartbeats for the time d, and returns the appends sent to server 2.
func (p *scriptedCluster) answerHeartbeats(d time.Duration) (appends []Message) {
	for end := p.now + d; p.now < end; {
		p.runFor(p.h.node.config.HeartbeatInterval)
		for id := ServerID(2); id <= 3; id++ {
			p.receive(id, Message{Type: MessageHeartbeatResponse, Term: p.h.node.hardState.Term, Round: p.h.node.leadership.round})
		}
		appends = append(appends, p.takeSentTo(2, MessageAppendRequest)...)
	}
	return appends
}

func TestEntriesAreSentAgainOnlyAfterARejection(t *testing.T) {
	for _, probing := range []bool{false, true} {
		for _, reported := range []bool{false, true} {
			p := startScripted(t, 3, nil, nil)
			term := p.becomeLeader(2, 3)
			_, err := p.h.propose(3)
			require.NoError(t, err)
			if probing {
				p.h.node.leadership.progressOf(2, storeOf(2, 1)).enterState(ProgressProbe, 2)
			}
			p.h.endTurn()
			p.takeSentTo(2)
			if reported {
				p.h.node.Unreachable(p.now, 2, StoreID{})
			}
			checks := p.answerHeartbeats(10 * time.Second)
			require.NotEmpty(t, checks)
			require.Less(t, len(checks), 15, "the checks back off")
			for _, m := range checks {
				require.Equal(t, [3]Index{4, 5, 5}, [3]Index{m.PrevIndex, m.First, m.Next})
			}
			for _, m := range checks {
				p.receive(2, Message{
					Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: 4, HintIndex: 1, HintTerm: term, LastIndex: 1, Round: m.Round,
				})
			}
			again := p.takeSentTo(2, MessageAppendRequest)
			require.Len(t, again, 1, "several rejections send the entries once")
			require.Equal(t, [2]Index{2, 5}, [2]Index{again[0].First, again[0].Next})
		}
	}
}

func TestHeartbeatResponseThatOvertakesAProbeDoesNotRepeatIt(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	_, err := p.h.propose(3)
	require.NoError(t, err)
	p.h.node.leadership.progressOf(2, storeOf(2, 1)).enterState(ProgressProbe, 2)
	p.h.endTurn()
	p.takeSentTo(2)
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, Match: 1})
	require.Empty(t, p.takeSentTo(2, MessageAppendRequest))
	require.Positive(t, p.h.node.Inflight(2, storeOf(2, 1)))
}

func TestLimitInflightHoldsEntriesBackForOneMember(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.takeSentTo(2)
	p.takeSentTo(3)
	p.h.node.LimitInflight(2, storeOf(2, 1), 1)
	for range 3 {
		_, err := p.h.propose(1)
		require.NoError(t, err)
		p.h.endTurn()
	}
	require.Len(t, p.takeSentTo(2, MessageAppendRequest), 1)
	require.Len(t, p.takeSentTo(3, MessageAppendRequest), 3)
}

func TestCatchUpRoundsThatBecomeShorterDoNotAbortAChange(t *testing.T) {
	var p progress
	now := time.Second
	for round := range 3 * slowCatchUpRoundsMax {
		p.updateCatchUpRound(Index(round+1), now, time.Microsecond)
		p.match = p.catchUpTarget
		now += time.Hour >> round
	}
	require.Equal(t, 1, p.slowRounds)
}

func TestDisksThatWereSlowDoNotDelayAFailover(t *testing.T) {
	for seed := range uint64(10) {
		c := startSlow(t, seed, 2*time.Millisecond, time.Millisecond)
		leader := c.awaitLeader(10 * time.Second)
		c.runFor(time.Second)
		for _, h := range c.hosts {
			h.node.delays.sync = delaySamples{time.Minute, time.Minute, time.Minute}
		}
		c.runFor(time.Second)
		for _, h := range c.hosts {
			c.net.cutLinks[[2]ServerID{leader.id, h.id}], c.net.cutLinks[[2]ServerID{h.id, leader.id}] = true, true
		}
		c.runUntil(2*electionTimeout, "the old leader has stepped down, and another is elected", func() bool {
			return leader.node.role != RoleLeader && c.leader() != nil
		})
	}
}

func TestAnswersThatWaitedDuringAPauseLeaveNoLongTimeout(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.runFor(4 * time.Second)
	for _, m := range p.takeSentTo(2, MessagePreVoteRequest) {
		p.receive(2, Message{Type: MessagePreVoteResponse, Term: m.Term, Round: m.Round})
	}
	require.Equal(t, RoleCandidate, p.h.node.role)
	require.LessOrEqual(t, p.h.node.timeoutMin(), 2*electionTimeout)
}

func TestSavesThatShareASyncDoNotHideASlowDisk(t *testing.T) {
	const sync = 200 * time.Millisecond
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.h.diskStalled = true
	for range 4 {
		for range 3 {
			_, err := p.h.propose(1)
			require.NoError(t, err)
			p.h.endTurn()
		}
		p.runFor(sync)
		for range 3 {
			p.h.completeSave()
		}
		p.receiveAck(2, p.h.node.terms.last())
	}
	require.Equal(t, 4*sync, p.h.node.timeoutMin())
}

func TestLeaderThatWakesAllowsForAQueueThatGrewWhileItWasQuiet(t *testing.T) {
	const roundTrip = 4 * time.Second
	p := startScripted(t, 2, nil, nil)
	term := p.becomeLeader(2)
	for rounds := 0; !p.h.node.Quiet(); rounds++ {
		require.Less(t, rounds, 20, "the leader does not go quiet")
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, Match: 1, Applied: 1})
		p.h.node.Sleep(p.now, func(Member) LinkState { return LinkUp })
	}
	p.h.node.Wake(p.now)
	p.h.node.RaiseRoundTrip(2, storeOf(2, 1), roundTrip)
	p.h.endTurn()
	p.runFor(roundTrip)
	require.Equal(t, RoleLeader, p.h.node.role)
}

func TestSuccessorWaitsForVotesThatAreSlowerThanTheLeadersQuorum(t *testing.T) {
	const delay = 2 * time.Second
	for name, slow := range map[string]func(*Node){
		"the successor's link": func(n *Node) { n.RaiseRoundTrip(3, storeOf(3, 1), delay) },
		"the leader's disk":    func(n *Node) { n.delays.sync = delaySamples{delay, delay, delay} },
	} {
		leader := startScripted(t, 3, nil, nil)
		term := leader.becomeLeader(2, 3)
		leader.h.node.RaiseRoundTrip(2, storeOf(2, 1), time.Millisecond)
		slow(leader.h.node)
		require.NoError(t, leader.h.node.TransferLeadership(leader.now, 3))
		leader.h.endTurn()
		request := leader.takeSentTo(3, MessageTransferRequest)[0]

		successor := startScripted(t, 3, nil, nil)
		successor.receive(2, Message{Type: MessageHeartbeatRequest, Term: term, Round: 1})
		successor.receive(2, Message{Type: MessageTransferRequest, Term: term, Promise: request.Promise})
		successor.runFor(delay)
		successor.receive(3, Message{Type: MessageVoteResponse, Term: term + 1})
		require.Equal(t, RoleLeader, successor.h.node.role, name)
	}
}

func TestPreferredLeaderIsNotDelayedByATimeoutThatHasFallen(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	n := p.h.node
	n.leadership.nextPriorityTransferAt = p.now + transferDelayTimeouts*2*RaisedTimeoutMax // as if elected with the longest timeout
	for end := p.now + 2*n.priorityTransferDelay(); p.now < end && n.leadership.transfer == nil; {
		p.runFor(n.config.HeartbeatInterval)
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: n.leadership.round, Match: 1, Applied: 1, Priority: 1})
	}
	require.NotNil(t, n.leadership.transfer)
}

// Server 2 was paused, and grants a pre-vote for a term that has meanwhile begun without it.
func TestPreVoteForAnEarlierElectionRaisesNoTimeout(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.runFor(time.Millisecond)
	p.h.expireElectionTimer()
	request := p.takeSentTo(2, MessagePreVoteRequest)[0]
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: request.Term, Round: 1})
	p.runFor(3 * time.Second)
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: request.Term, Round: request.Round})
	require.Equal(t, p.h.node.config.ElectionTimeoutMin, p.h.node.timeoutMin())
}

func TestFollowerThatReceivesTheLeadersBytesRefusesOtherCandidates(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 2, Confirmed: 1})
	p.congestFor(5 * time.Second)
	for id := ServerID(2); id <= 3; id++ {
		p.receive(id, Message{Type: MessagePreVoteRequest, Term: 2})
		require.Equal(t, id == 3, p.takeSentTo(id, MessagePreVoteResponse)[0].Reject, "the leader itself may ask, because it has stepped down")
	}
}

func TestLinkThatWasCongestedGetsMoreTimeForAWhile(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	p.congestFor(time.Second)
	for end := p.now + congestionMemory; p.now < end; p.runFor(900 * time.Millisecond) {
		require.Equal(t, RoleFollower, p.h.node.role)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	}
	for range 30 {
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
		p.runFor(100 * time.Millisecond)
	}
	p.runFor(electionTimeout)
	require.Equal(t, RolePreCandidate, p.h.node.role)
}

func TestStateMachineOnASlowDiskIsNotHung(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.h.node.delays.sync = delaySamples{time.Second / 2, time.Second / 2, time.Second / 2}
	p.h.node.Executing(p.now, 0, 1)
	for _, want := range []bool{false, true} {
		p.runFor(3 * time.Second)
		p.h.node.Tick(p.now)
		_, hangs := p.h.node.Hung()
		require.Equal(t, want, hangs)
	}
}

func TestCandidateWaitsForTheSaveOfItsOwnVote(t *testing.T) {
	for seed := range uint64(20) {
		c := newCluster(t, seed)
		c.timing.diskDelay = [2]time.Duration{time.Second, 3 * time.Second}
		c.addHosts(1, 0, nil)
		c.presetBootstrap()
		c.startAll()
		node := c.host(1).node
		c.runUntil(time.Minute, "the server campaigns", func() bool { return node.role == RoleCandidate })
		term := node.hardState.Term
		require.Equal(t, term, c.awaitLeader(time.Minute).node.hardState.Term, "seed %d", seed)
	}
}

func TestVoterGrantsNoPreVoteToACandidateWhoseVoteItIsStillSaving(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.timing.diskDelay = [2]time.Duration{200 * time.Millisecond, 200 * time.Millisecond}
	grants := func(candidate ServerID) bool {
		p.receive(candidate, Message{Type: MessagePreVoteRequest, Term: 3})
		answers := p.takeSentTo(candidate, MessagePreVoteResponse)
		return len(answers) == 1 && !answers[0].Reject
	}
	p.receive(2, Message{Type: MessageVoteRequest, Term: 2})
	require.False(t, grants(2))
	require.True(t, grants(3))
	p.runFor(200 * time.Millisecond)
	require.True(t, grants(2))
}
