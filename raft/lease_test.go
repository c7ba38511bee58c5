package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A lease (dissertation 6.4.1) relies on the promises of voters. Without any one of the rules tested here, two leaders
// could serve reads at the same time.

const testDriftPPM = 10_000 // This is a drift of 1%.

func enableLeases(g *Config) { g.ClockDriftPPM = testDriftPPM }

// confirmRoundWithPromise delivers a follower's response to the latest round, with a lease promise.
func (p *scriptedCluster) confirmRoundWithPromise(from ServerID, promise time.Duration) {
	p.receive(from, Message{
		Type: MessageHeartbeatResponse, Term: p.h.node.hardState.Term, Round: p.h.node.leadership.round, Promise: promise, LastTerm: p.h.node.hardState.Term,
	})
}

// leaderWithLease makes server 1 the leader of three servers and lets it send one more round. It also returns the time
// at which the previous round was confirmed.
func leaderWithLease(t *testing.T, change func(*Config)) (*scriptedCluster, time.Duration) {
	p := startScripted(t, 3, change, nil)
	p.becomeLeader(2, 3)
	basis := p.h.node.leadership.confirmedAt
	require.EqualValues(t, 1, p.h.node.leadership.confirmedRound)
	p.runFor(p.h.node.config.HeartbeatInterval)
	require.EqualValues(t, 2, p.h.node.leadership.round)
	return p, basis
}

func (p *scriptedCluster) holdsLease(at time.Duration) bool {
	index, ok := p.h.node.Lease(at)
	if ok {
		require.Equal(p.t, p.h.node.commit, index)
	}
	return ok
}

// reduceByDrift shortens d by the maximum clock drift.
func reduceByDrift(d time.Duration) time.Duration { return d - d*testDriftPPM/1_000_000 }

// Dissertation 6.4.1: a voter's promise starts when it learns that the previous round was confirmed, which cannot be
// before the leader confirmed it. The lease therefore starts at that confirmation, not when the current round was sent
// or confirmed.
func TestLeaseStartsWhenThePreviousRoundWasConfirmed(t *testing.T) {
	p, basis := leaderWithLease(t, enableLeases)
	require.False(t, p.h.node.leadership.leaseEnd > 0)
	p.runFor(20 * time.Millisecond)
	p.confirmRoundWithPromise(2, p.h.node.config.ElectionTimeoutMin)
	end := basis + reduceByDrift(p.h.node.config.ElectionTimeoutMin)
	p.runTo(end - 1)
	require.True(t, p.holdsLease(p.now))
	p.runTo(end)
	require.False(t, p.holdsLease(p.now))
}

// The lease ends with the shortest promise of any voter.
func TestLeaseIsAsLongAsTheShortestPromise(t *testing.T) {
	p, basis := leaderWithLease(t, enableLeases)
	p.confirmRoundWithPromise(3, 150*time.Millisecond)
	p.confirmRoundWithPromise(2, 300*time.Millisecond)
	p.runTo(basis + reduceByDrift(150*time.Millisecond) - 1)
	require.True(t, p.holdsLease(p.now))
	p.runTo(basis + reduceByDrift(150*time.Millisecond))
	require.False(t, p.holdsLease(p.now))
}

// A voter that makes no promise does not count. A leader without ClockDriftPPM has no lease, whatever the voters
// promise.
func TestLeaseCountsOnlyVotersThatPromise(t *testing.T) {
	for _, c := range []struct {
		name    string
		promise time.Duration
		change  func(*Config)
		ok      bool
	}{
		{"a promise", 300 * time.Millisecond, enableLeases, true},
		{"none", 0, enableLeases, false},
		{"less than none", -time.Second, enableLeases, false},
		{"no bound of its own", 300 * time.Millisecond, nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, _ := leaderWithLease(t, c.change)
			p.confirmRoundWithPromise(2, c.promise)
			_, ok := p.h.node.Lease(p.now)
			require.Equal(t, c.ok, ok)
		})
	}
}

// Dissertation 6.4, step 1: until a leader has committed an entry of its term, it does not know which writes an earlier
// leader acknowledged.
func TestLeaderHasNoLeaseBeforeItsFirstCommit(t *testing.T) {
	p := startScripted(t, 3, enableLeases, nil)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 1})
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 1})
	require.Equal(t, RoleLeader, p.h.node.role)
	for range 3 {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.confirmRoundWithPromise(2, 300*time.Millisecond)
	}
	require.Positive(t, p.h.node.leadership.leaseEnd)
	_, ok := p.h.node.Lease(p.now)
	require.False(t, ok)
	p.receiveAck(2, 1)
	require.True(t, p.holdsLease(p.now))
}

// A paused leader does not know how much time has passed for the other servers. Rounds from before the pause must not
// give it a lease, even if their responses arrive later (compare etcd#20418 for reads).
func TestPauseEndsTheLease(t *testing.T) {
	p, basis := leaderWithLease(t, enableLeases)
	p.confirmRoundWithPromise(2, 300*time.Millisecond)
	require.NoError(t, p.h.read(1)) // The read starts round 3.
	p.h.endTurn()
	require.EqualValues(t, 3, p.h.node.leadership.round)
	wake := p.h.node.Deadline()
	p.now = wake + p.h.node.config.ElectionTimeoutMin/2 + 1
	require.Less(t, p.now, basis+reduceByDrift(p.h.node.config.ElectionTimeoutMin), "it would last, but for the pause")
	require.False(t, p.holdsLease(p.now))
	p.confirmRoundWithPromise(2, 300*time.Millisecond) // This response is for round 3, from before the pause.
	require.False(t, p.holdsLease(p.now))
	require.Zero(t, p.h.node.leadership.leaseEnd, "its messages named a round of before the pause as confirmed")
	awake := p.now
	p.runFor(time.Millisecond)
	p.confirmRoundWithPromise(2, 300*time.Millisecond) // This response is for round 4, which started after the pause.
	require.EqualValues(t, 4, p.h.node.leadership.confirmedRound)
	require.True(t, p.holdsLease(p.now))
	require.Equal(t, awake+reduceByDrift(300*time.Millisecond), p.h.node.leadership.leaseEnd)
}

// After a TransferRequest, the leader has no lease for the rest of its term. Voters elect the target despite their
// promises, and the request may reach the target late (tikv/raft-rs#234, etcd-io/raft#99).
func TestTransferEndsTheLeaseForTheRestOfTheTerm(t *testing.T) {
	p, _ := leaderWithLease(t, enableLeases)
	p.confirmRoundWithPromise(2, 300*time.Millisecond)
	require.True(t, p.holdsLease(p.now))
	require.NoError(t, p.h.node.TransferLeadership(p.now, 2))
	require.False(t, p.holdsLease(p.now))
	p.h.endTurn()
	for range 20 {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.confirmRoundWithPromise(2, 300*time.Millisecond)
	}
	require.Nil(t, p.h.node.leadership.transfer, "it was in vain")
	require.Equal(t, RoleLeader, p.h.node.role)
	require.False(t, p.holdsLease(p.now))
}

// In the joint phase, promises from the old voters are not enough. New voters that have made no promise could elect
// another leader as soon as the joint phase ends.
func TestJointPhaseSuspendsTheLeaseUntilBothMajoritiesPromise(t *testing.T) {
	p, _ := leaderWithLease(t, enableLeases)
	p.confirmRoundWithPromise(2, 300*time.Millisecond)
	require.True(t, p.holdsLease(p.now))
	p.h.node.appendMembership(Membership{Voters: membersOf(1, 4, 5).Voters, Outgoing: membersOf(1, 2, 3).Voters, WantedVoters: membersOf(1, 4, 5).Voters})
	p.h.endTurn()
	require.False(t, p.holdsLease(p.now))
	round := func(promise time.Duration) bool {
		for range 2 {
			p.runFor(p.h.node.config.HeartbeatInterval)
			p.confirmRoundWithPromise(2, 300*time.Millisecond)
			p.confirmRoundWithPromise(4, promise)
		}
		return p.holdsLease(p.now)
	}
	require.False(t, round(0))
	require.True(t, round(300*time.Millisecond))
}

// followerWithPromise starts a follower whose leader, server 2, has reported a confirmed round. It also returns the
// time of that report.
func followerWithPromise(t *testing.T, change func(*Config)) (*scriptedCluster, time.Duration) {
	p := startScripted(t, 3, change, func(d *disk) { d.hardState = HardState{Term: 1} })
	p.runFor(time.Second / 10)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 2, Confirmed: 1})
	p.runFor(2 * time.Millisecond)
	return p, p.h.node.election.promisedAt
}

func (p *scriptedCluster) grantsVote(from ServerID, term Term, forced bool) bool {
	p.receive(from, Message{Type: MessageVoteRequest, Term: term, LastIndex: 9, LastTerm: 1, Forced: forced})
	p.runFor(2 * time.Millisecond)
	for _, m := range p.takeSentTo(from, MessageVoteResponse) {
		if !m.Reject {
			return true
		}
	}
	return false
}

// A follower reports a promise only if its own ClockDriftPPM is set.
func TestFollowerReportsTheDurationOfItsPromise(t *testing.T) {
	for _, c := range []struct {
		change  func(*Config)
		promise time.Duration
	}{{enableLeases, 300 * time.Millisecond}, {nil, 0}} {
		p, _ := followerWithPromise(t, c.change)
		answers := p.takeSentTo(2, MessageHeartbeatResponse)
		require.Len(t, answers, 1)
		require.Equal(t, c.promise, answers[0].Promise)
	}
}

func TestPromiseFromBeforeTheStartOutlastsOtherSettings(t *testing.T) {
	for _, change := range []func(*Config){enableLeases, nil} {
		p := startScripted(t, 3, change, func(d *disk) { d.hardState = HardState{Term: 1} })
		end := p.h.node.election.promisedAt + 5*time.Second
		p.h.node.ResumePromise(5 * time.Second)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 2, Confirmed: 1}) // A shorter promise does not replace it.
		p.runTo(end - 10*time.Millisecond)
		require.False(t, p.grantsVote(3, 2, false))
		require.Empty(t, p.takeSentTo(2, MessagePreVoteRequest))
		p.runTo(end)
		require.True(t, p.grantsVote(3, 2, false))
	}
}

func TestFollowerAnnouncesOnlyAStoredPromise(t *testing.T) {
	p, _ := followerWithPromise(t, enableLeases)
	for stored, want := range map[time.Duration]time.Duration{0: 0, time.Millisecond: time.Millisecond, time.Hour: 300 * time.Millisecond} {
		p.takeSentTo(2, MessageHeartbeatResponse)
		p.h.node.LimitPromises(stored)
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 3, Confirmed: 2})
		p.runFor(2 * time.Millisecond)
		require.Equal(t, want, p.takeSentTo(2, MessageHeartbeatResponse)[0].Promise)
	}
}

// The delayed response comes from before a restart that has turned the follower's leases off.
func TestDelayedResponseLendsItsPromiseToNoLaterRound(t *testing.T) {
	p, _ := leaderWithLease(t, enableLeases)
	l := &p.h.node.leadership
	p.confirmRoundWithPromise(2, 0)
	term := p.h.node.hardState.Term
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: l.round - 1, Promise: time.Second, LastTerm: term})
	for _, member := range l.progress {
		require.Zero(t, member.promise)
	}
}

// A newer term makes a follower forget its leader (dissertation 3.3). The follower must still keep its promise, because
// that leader still relies on it.
func TestLeasePromiseSurvivesANewTerm(t *testing.T) {
	for name, forget := range map[string]func(p *scriptedCluster){
		"a newer term in an answer": func(p *scriptedCluster) { p.receive(3, Message{Type: MessagePreVoteResponse, Term: 4, Reject: true}) },
		"a newer leader":            func(p *scriptedCluster) { p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 4, Round: 1}) },
		"the same term":             func(p *scriptedCluster) { p.h.node.leader, p.h.node.election.leaderConfirmed = peer{}, false },
	} {
		t.Run(name, func(t *testing.T) {
			p, since := followerWithPromise(t, enableLeases)
			forget(p)
			p.runTo(since + p.h.node.config.ElectionTimeoutMin - 10*time.Millisecond)
			before := p.h.node.hardState
			require.False(t, p.grantsVote(2, before.Term+1, false))
			require.Equal(t, before, p.h.node.hardState, "not even the term is taken over (4.2.3)")
			p.receive(2, Message{Type: MessagePreVoteRequest, Term: p.h.node.hardState.Term + 1, LastIndex: 9, LastTerm: 1})
			for _, m := range p.takeSentTo(2, MessagePreVoteResponse) {
				require.True(t, m.Reject)
			}
			p.runTo(since + p.h.node.config.ElectionTimeoutMin)
			require.True(t, p.grantsVote(2, p.h.node.hardState.Term+1, false))
		})
	}
}

// The promise blocks a vote in the follower's current term as well as in a newer one.
func TestLeasePromiseAlsoBlocksVotesInTheCurrentTerm(t *testing.T) {
	p, since := followerWithPromise(t, enableLeases)
	p.receive(3, Message{Type: MessagePreVoteResponse, Term: 4, Reject: true})
	require.Equal(t, HardState{Term: 4}, p.h.node.hardState)
	require.False(t, p.grantsVote(2, 4, false))
	p.runTo(since + p.h.node.config.ElectionTimeoutMin)
	require.True(t, p.grantsVote(2, 4, false))
}

// A server can restart within an election timeout, and does not remember its promises. It must assume that it has made
// one.
func TestLeasePromiseSurvivesARestart(t *testing.T) {
	p, _ := followerWithPromise(t, enableLeases)
	p.h.crash(0)
	p.h.start()
	started := p.now
	require.False(t, p.grantsVote(3, 2, false))
	p.runTo(started + p.h.node.config.ElectionTimeoutMin - time.Millisecond)
	require.False(t, p.grantsVote(3, 2, false))
	p.runTo(started + p.h.node.config.ElectionTimeoutMin)
	require.True(t, p.grantsVote(3, 2, false))
}

// requireFirstPreVoteAt runs until the given time, and checks that server 1 asks for pre-votes then and no earlier.
func (p *scriptedCluster) requireFirstPreVoteAt(at time.Duration) {
	p.t.Helper()
	p.runTo(at - 1)
	p.h.node.Tick(p.now)
	require.False(p.t, p.h.node.CampaignDue(p.now))
	require.Equal(p.t, RoleFollower, p.h.node.role)
	require.Equal(p.t, at, p.h.node.Deadline())
	require.True(p.t, p.h.node.CampaignDue(at))
	p.runTo(at)
	require.NotEqual(p.t, RoleFollower, p.h.node.role)
}

// A candidate votes for itself. With the vote of a server that made no promise, it would be elected during the lease.
func TestFollowerStartsNoElectionUntilItsPromiseEnds(t *testing.T) {
	for name, expire := range map[string]func(p *scriptedCluster){
		"the last beat of a quiet follower is older than the promise": func(p *scriptedCluster) {
			leader := Member{ID: 2, Store: storeOf(2, 1)}
			require.True(p.t, p.h.node.FollowSleep(p.now, Sleep{Peer: leader, Term: 1, Round: 2}))
			p.h.node.KeepQuiet(p.now, 0, []Contact{{Peer: leader, At: p.now - p.h.node.config.ElectionTimeoutMax, Ended: true}})
			p.h.endTurn()
		},
		"anything else has set the timer": func(p *scriptedCluster) { p.h.expireElectionTimer() },
	} {
		t.Run(name, func(t *testing.T) {
			p, since := followerWithPromise(t, enableLeases)
			expire(p)
			p.requireFirstPreVoteAt(since + p.h.node.config.ElectionTimeoutMin)

			p, _ = followerWithPromise(t, nil)
			expire(p)
			require.Equal(t, RolePreCandidate, p.h.node.role, "without leases, nothing postpones the election")
		})
	}
}

// A leader that removes itself holds its lease until it steps down, on the promise of the only voter that remains.
func TestRestartedSingleVoterWaitsOnlyIfItsGroupHadOtherMembers(t *testing.T) {
	alone := entry{term: 1, kind: KindMembership, body: encodeMembership(membersOf(1))}
	p := startScripted(t, 2, enableLeases, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, withChainHashes(0, []entry{alone}))
	})
	p.h.expireElectionTimer()
	p.requireFirstPreVoteAt(p.now + p.h.node.config.ElectionTimeoutMin)

	p = startScripted(t, 1, enableLeases, func(d *disk) { d.hardState = HardState{Term: 1} })
	p.h.expireElectionTimer()
	require.Equal(t, RoleCandidate, p.h.node.role)
}

// The leader gives up its lease before it sends a transfer request.
func TestTransferRequestStartsAnElectionDespiteThePromise(t *testing.T) {
	p, _ := followerWithPromise(t, enableLeases)
	p.receive(2, Message{Type: MessageTransferRequest, Term: 1})
	require.Equal(t, RoleCandidate, p.h.node.role)
}

// A promise does not block a leadership transfer (dissertation 3.10). A server without ClockDriftPPM makes no promise.
func TestVoteIsGrantedForATransferOrIfLeasesAreOff(t *testing.T) {
	p, _ := followerWithPromise(t, enableLeases)
	require.True(t, p.grantsVote(3, 2, true))
	p, _ = followerWithPromise(t, nil)
	p.h.crash(0)
	p.h.start()
	require.True(t, p.grantsVote(3, 2, false))
}
