package raft

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests cover membership changes (dissertation chapter 4), both on running clusters and step by step.

// startGroup starts count servers and waits until server 1 is the leader. The parameter voters is the number of initial
// members.
func startGroup(t *testing.T, count, voters int, change func(*Config)) *cluster {
	c := newCluster(t, 1)
	c.addHosts(count, 0, change)
	m := Membership{}
	for id := ServerID(1); int(id) <= voters; id++ {
		m.Voters = append(m.Voters, Member{ID: id, Store: storeOf(id, 1)})
	}
	for _, h := range c.hosts[:voters] {
		h.disk.bootstrap = Birth{Membership: m, Complete: true}
	}
	c.history.checkQuorumOverlap = true
	c.startAll()
	c.hosts[0].expireElectionTimer()
	c.runUntil(electionTimeout, "server 1 leads", func() bool {
		return c.hosts[0].node.role == RoleLeader && c.hosts[0].node.ownTermCommitted()
	})
	return c
}

func (h *host) changeMembership(c MembershipChange) error {
	err := h.node.ChangeMembership(h.c.now, c)
	h.endTurn()
	return err
}

func newChange(kind ChangeKind, id ServerID) Change {
	return Change{Kind: kind, Member: Member{ID: id, Store: storeOf(id, 1)}}
}

func changeRequest(list ...Change) MembershipChange { return MembershipChange{Changes: list} }

// awaitChangeEnd runs the cluster until the leader h reports the end of a change.
func awaitChangeEnd(t *testing.T, h *host) ChangeEnded {
	t.Helper()
	h.changeEnds = nil
	h.c.runUntil(2*h.node.config.JoinTimeout, "a change ends", func() bool { return len(h.changeEnds) > 0 })
	return h.changeEnds[0]
}

// Dissertation 4.1 and 4.3: the stages are catching up, joint and settled. Each starts after the previous one is
// committed. The end is reported once, with the resulting membership.
func TestChangeGoesThroughItsStages(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h := c.hosts[0]
	h.changeEnds = nil
	require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddVoter, 4), newChange(ChangeRemove, 3))))
	var stages []string
	stage := func() {
		m, word := h.node.membership(), "settled"
		switch {
		case m.Joint():
			word = "joint"
		case m.Changing():
			word = "catching up"
		}
		if len(stages) == 0 || stages[len(stages)-1] != word {
			stages = append(stages, word)
		}
	}
	stage()
	for end := c.now + 5*electionTimeout; c.now < end; c.runFor(time.Millisecond) {
		stage()
	}
	require.Equal(t, []string{"catching up", "joint", "settled"}, stages)
	require.Len(t, h.changeEnds, 1)
	require.Nil(t, h.changeEnds[0].GaveUp)
	require.Equal(t, membersOf(1, 2, 4), h.changeEnds[0].At.Membership)
	require.Equal(t, RefusalRemoved, c.hosts[2].node.Status().Refused.Reason, "who left was told by the log")
	require.Nil(t, h.node.leadership.progressOf(3, storeOf(3, 1)), "and is fed no more")
	require.Equal(t, h.machine.index, c.hosts[3].machine.index)
	for _, other := range c.hosts[1:] {
		require.Empty(t, other.changeEnds)
	}
}

// A change that keeps the same voters needs only one entry.
func TestChangeOfLearnersAndAddressesIsOneEntry(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h := c.hosts[0]
	before := h.node.terms.next
	require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddLearner, 4))))
	require.Equal(t, before+1, h.node.terms.next)
	m := awaitChangeEnd(t, h).At.Membership
	require.Equal(t, []Member{{ID: 4, Store: storeOf(4, 1)}}, m.Learners)
	w, err := m.After([]Change{{Kind: ChangeAddress, Member: Member{ID: 2, Address: "b:2"}}})
	require.NoError(t, err)
	require.Equal(t, "b:2", w.Voters[1].Address)
	require.False(t, m.firstStage(w).Changing())
}

// A sole member needs no responses. When the group grows, the leader must not mistake the time without responses for a
// lost quorum.
func TestGroupOfOneGrowsWithoutAnElection(t *testing.T) {
	c := startGroup(t, 2, 1, nil)
	h := c.hosts[0]
	term := h.node.hardState.Term
	c.runFor(20 * electionTimeout)
	require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddVoter, 2))))
	require.Len(t, awaitChangeEnd(t, h).At.Membership.Voters, 2)
	require.Equal(t, term, h.node.hardState.Term)
}

// If the new voter of a group of one then failed to restore the state, the group would have no majority.
func TestNewVoterThatTheMajorityNeedsMustFirstExecuteTheLog(t *testing.T) {
	p := startScripted(t, 1, nil, nil)
	p.becomeLeader()
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeAddVoter, 2))))
	for range 20 {
		p.respondFor(p.h.node.config.ElectionTimeoutMin / 4)
		p.receiveAck(2, p.h.node.terms.last())
		p.reportApplied(2, 1)
	}
	require.Equal(t, membersOf(1).Voters, p.h.node.membership().Voters)
	require.False(t, p.h.node.membership().Joint())
	p.reportApplied(2, p.h.node.terms.last())
	p.respondFor(p.h.node.config.ElectionTimeoutMin / 4)
	require.Equal(t, membersOf(1, 2).Voters, p.h.node.membership().Voters)
}

// A leader starts no change before it has committed an entry of its term, or while the last membership is uncommitted.
// This avoids the bug in dissertation 4.1 (raft-dev, 2015).
func TestChangeWaitsForTheLeadersFirstCommit(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 1})
	p.runFor(2 * time.Millisecond)
	require.ErrorIs(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 3))), ErrNotLeader)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 1})
	early := p.h.changeMembership(changeRequest(newChange(ChangeRemove, 3)))
	require.ErrorIs(t, early, ErrChangeEarly)
	require.ErrorContains(t, early, "a majority has not confirmed the leader in term 1 yet")
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 1)
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 3))))
	early = p.h.changeMembership(changeRequest(newChange(ChangeRemove, 2)))
	require.ErrorIs(t, early, ErrChangeEarly)
	require.ErrorContains(t, early, "a majority has not saved the membership of entry 2 yet")
	p.runFor(2 * time.Millisecond)
	require.False(t, p.h.node.membership().Joint(), "the entry before is not committed")
	p.receiveAck(2, 2)
	require.True(t, p.h.node.membership().Joint())
	require.ErrorIs(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 2))), ErrChangeEarly)
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 3)
	require.False(t, p.h.node.membership().Changing())
	require.Empty(t, p.h.changeEnds, "it is not committed")
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 4)
	require.Len(t, p.h.changeEnds, 1)
}

// Requesting a change that is complete or in progress is not an error, and is answered once the change is committed.
// The From guard compares entry indexes.
func TestRepeatingAMembershipChangeIsSafe(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h := c.hosts[0]
	add := changeRequest(newChange(ChangeAddVoter, 4))
	add.From = 99
	require.ErrorIs(t, h.changeMembership(add), ErrChangeMoved)
	add.From = 0
	require.NoError(t, h.changeMembership(add))
	c.runFor(5 * time.Millisecond)
	require.NoError(t, h.changeMembership(add))
	require.ErrorIs(t, h.changeMembership(changeRequest(newChange(ChangeRemove, 2))), ErrChangeOpen)
	end := awaitChangeEnd(t, h)
	last := h.node.terms.last()
	add.From = 99
	require.NoError(t, h.changeMembership(add), "it is so already, whatever was expected")
	require.Len(t, h.changeEnds, 2)
	require.Equal(t, end, h.changeEnds[1])
	require.Equal(t, last, h.node.terms.last(), "nothing was begun")
}

// The From guard also works for the initial membership. If two callers start from it, the second is refused.
func TestSecondChangeFromTheInitialMembershipIsRefused(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h := c.hosts[0]
	require.Zero(t, h.node.memberships[0].Index)
	first, second := changeRequest(newChange(ChangeRemove, 3)), changeRequest(newChange(ChangeDemote, 2))
	// Index 1 is FromBootstrap. Any other index must not match the initial membership.
	for _, from := range []Index{2, 99} {
		second.From = from
		require.EqualError(t, h.changeMembership(second), fmt.Sprintf("%v: it is now the initial one (entry 0), not that of entry %d", ErrChangeMoved, from))
	}
	first.From, second.From = FromBootstrap, FromBootstrap
	require.NoError(t, h.changeMembership(first))
	require.NoError(t, h.changeMembership(first), "it is under way already, whatever was expected")
	at := awaitChangeEnd(t, h).At
	require.Greater(t, at.Index, FromBootstrap)
	want := fmt.Sprintf("%v: it is now that of entry %d, not the initial one (entry 0)", ErrChangeMoved, at.Index)
	require.EqualError(t, h.changeMembership(second), want)
	second.From = at.Index
	require.NoError(t, h.changeMembership(second))
}

// The change is aborted and the old membership restored if the new member is unreachable, or if a caller cancels the
// change.
func TestChangeIsAbortedIfTheNewMemberIsUnreachable(t *testing.T) {
	for _, cancel := range []bool{false, true} {
		c := startGroup(t, 4, 3, nil)
		h := c.hosts[0]
		c.hosts[3].crash(0)
		require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddVoter, 4))))
		began := c.now
		c.runFor(electionTimeout)
		require.True(t, h.node.membership().Changing())
		_, err := h.propose(1)
		require.NoError(t, err, "catching up stops nothing")
		if cancel {
			require.NoError(t, h.changeMembership(MembershipChange{Cancel: true}))
		}
		end := awaitChangeEnd(t, h)
		require.NotNil(t, end.GaveUp)
		require.Equal(t, membersOf(1, 2, 3), end.At.Membership)
		require.Equal(t, !cancel, c.now-began > h.node.config.JoinTimeout)
		require.False(t, end.At.Membership.Holds([]Change{newChange(ChangeAddVoter, 4)}))
		require.NoError(t, h.changeMembership(MembershipChange{Cancel: true}), "there is nothing to do")
	}
}

// A new member stops responding after it learns that it has lost acknowledged entries. The reported reason must be the
// lost data, not that the member is unreachable.
func TestAbortedChangeReportsThatTheNewMemberLostItsLog(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeAddVoter, 4))))
	p.receiveAck(2, 2)
	p.receive(4, Message{Type: MessageAppendResponse, Term: term, Match: 1, LastIndex: 1, Round: p.h.node.leadership.round})
	p.respondFor(p.h.node.config.HeartbeatInterval, 2, 3)
	p.receive(4, Message{Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: 1, LastIndex: 0, Round: p.h.node.leadership.round})
	require.True(t, p.h.node.leadership.progressOf(4, storeOf(4, 1)).lostLog)
	p.respondFor(p.h.node.config.JoinTimeout+p.h.node.config.HeartbeatInterval, 2, 3)
	require.Equal(t, membersOf(1, 2, 3), p.h.node.membership())
	require.Contains(t, p.h.node.leadership.abortedChange.Reason, "its store has lost data")
}

// Dissertation 4.2.1: the change is aborted if the new member does not catch up in ten rounds. Here, its responses take
// longer than an election timeout while new entries keep arriving.
func TestChangeIsAbortedIfTheNewMemberDoesNotCatchUp(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeAddVoter, 4))))
	p.receiveAck(2, 2)
	for range 300 {
		if !p.h.node.membership().Changing() {
			break
		}
		was := p.h.node.terms.last()
		_, err := p.h.propose(1)
		require.NoError(t, err)
		p.h.endTurn()
		p.respondFor(p.h.node.config.ElectionTimeoutMin+20*time.Millisecond, 2, 3)
		require.False(t, p.h.node.membership().Joint())
		p.receive(4, Message{Type: MessageAppendResponse, Term: 1, Match: was, LastIndex: was})
	}
	require.Equal(t, membersOf(1, 2, 3), p.h.node.membership())
	require.Equal(t, "it does not catch up", p.h.node.leadership.abortedChange.Reason)
	require.Less(t, p.now, p.h.node.config.JoinTimeout)
}

// A snapshot download may take any length of time while it makes progress. The change is aborted once the download
// stops advancing, even if it restarts from the beginning.
func TestChangeIsAbortedIfTheSnapshotDownloadStalls(t *testing.T) {
	p := startScripted(t, 3, func(g *Config) { g.JoinTimeout = 2 * time.Second }, nil)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeAddVoter, 4))))
	p.receiveAck(2, 2)
	n := p.h.node
	waitLimit := catchUpStallTimeouts * n.config.JoinTimeout
	q := n.leadership.progressOf(4, storeOf(4, 1))
	meta := SnapshotMeta{Group: DefaultGroup, Index: 1, Term: 1, Size: 1000}
	q.state, q.offeredSnapshot = ProgressSnapshot, meta
	fetches := func(d time.Duration, offset int64) {
		for end := p.now + d; p.now < end && n.membership().Changing(); {
			p.receive(4, Message{Type: MessageHeartbeatResponse, Term: 1, Round: n.leadership.round})
			n.Fetched(p.now, 4, storeOf(4, 1), meta, offset)
			// This download is by another store with the same id, so it does not count.
			n.Fetched(p.now, 4, storeOf(4, 2), meta, offset+1000)
			n.Fetched(p.now, 4, storeOf(4, 1), SnapshotMeta{Group: DefaultGroup, Index: 2, Term: 1, Size: 1000}, offset+1000)
			p.respondFor(50*time.Millisecond, 2, 3)
		}
	}
	for k := range int64(5) {
		fetches(waitLimit*3/4, 100*(k+1))
		require.True(t, n.membership().Changing(), "part %d", k)
	}
	fetches(waitLimit/8, 100)
	require.True(t, n.membership().Changing())
	fetches(waitLimit/4, 500)
	require.False(t, n.membership().Changing())
	require.Equal(t, "it does not catch up", n.leadership.abortedChange.Reason)

	q.recordAck(p.now, 2) // The download of the next snapshot starts at offset zero.
	require.Zero(t, q.snapshotBytesFetched)
}

// A majority of the new voters must be reachable and able to receive entries, unless the change is forced. A store that
// is still reachable must not be replaced, and the leader's own store never can be.
func TestChangeThatCouldStopTheGroupIsRefused(t *testing.T) {
	refused := func(p *scriptedCluster, c MembershipChange, because error, words ...string) {
		t.Helper()
		err := p.h.changeMembership(c)
		require.ErrorIs(t, err, because)
		for _, w := range words {
			require.ErrorContains(t, err, w)
		}
	}
	replace := func(id ServerID) MembershipChange {
		return changeRequest(Change{Kind: ChangeReplace, Member: Member{ID: id, Store: storeOf(id, 2)}})
	}
	// Server 3 may be healthy, but the new leader has had no time to get a response from it.
	begin := func() *scriptedCluster {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2)
		refused(p, changeRequest(newChange(ChangeRemove, 2)), ErrChangeEarly, "it has just been elected", "server 3 has not answered yet")
		refused(p, replace(3), ErrChangeEarly, "it has just been elected", "whether server 3 still runs")
		p.respondFor(electionTimeout, 2)
		return p
	}
	p := begin()
	remove := changeRequest(newChange(ChangeRemove, 2))
	refused(p, remove, ErrChangeUnsafe, "2 of the 2 new voters must follow the leader, but server 3 is unreachable (start it)", "force the change only if")
	remove.Forced = true
	require.NoError(t, p.h.changeMembership(remove))
	p.runFor(2 * time.Millisecond)
	p.receiveAck(2, 2)
	require.True(t, p.h.node.membership().Joint())

	p = begin()
	p.receive(3, Message{Type: MessageHeartbeatResponse, Term: 1, Round: 1})
	q := p.h.node.leadership.progressOf(3, storeOf(3, 1))
	q.state, q.offeredSnapshot = ProgressSnapshot, SnapshotMeta{Index: 1}
	refused(p, changeRequest(newChange(ChangeRemove, 2)), ErrChangeUnsafe, "server 3 is installing a snapshot (wait until it finishes)")
	q.lostLog = true
	refused(p, changeRequest(newChange(ChangeRemove, 2)), ErrChangeUnsafe, "server 3 has lost data (replace its store)")
	q.state, q.lostLog = ProgressStream, false
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 2))))

	p = begin()
	refused(p, replace(2), ErrChangeUnsafe, "server 2 still runs on the store that is to be replaced; stop it")
	own := replace(1)
	own.Forced = true
	refused(p, own, ErrChangeUnsafe, "server 1 is the leader", "transfer leadership", "force does not help")
	require.NoError(t, p.h.changeMembership(replace(3)))
}

// The leader checks the new majority again before the joint phase, with a separate timeout for each change. Voters that
// are unreachable or must install a snapshot first would stall the group.
func TestJointPhaseWaitsForAMajorityOfTheNewVoters(t *testing.T) {
	for _, installs := range []bool{false, true} {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		waitLimit := p.h.node.config.JoinTimeout
		p.h.node.leadership.caughtUpAt = p.now // This simulates a value left over from an earlier change.
		for end := p.now + 2*waitLimit; p.now < end; {
			p.respondFor(time.Second, 2, 3)
		}
		require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 2))))
		answering := []ServerID{2}
		if installs {
			q := p.h.node.leadership.progressOf(3, storeOf(3, 1))
			q.enterState(ProgressSnapshot, q.next)
			q.offeredSnapshot, answering = SnapshotMeta{Index: 1 << 20}, []ServerID{2, 3}
		}
		for began := p.now; p.now < began+electionTimeout; p.runFor(20 * time.Millisecond) {
			for _, id := range answering {
				p.receiveAck(id, 1) // The followers' disks are slow.
			}
		}
		p.respondFor(electionTimeout, 2)
		began := p.now
		require.True(t, p.h.node.membership().Changing())
		for p.now < began+waitLimit-2*time.Second {
			p.respondFor(time.Second, answering...)
			require.True(t, p.h.node.membership().Changing(), "%v", p.now-began)
			require.False(t, p.h.node.membership().Joint(), "3 would have to agree")
		}
		p.respondFor(3*time.Second, answering...)
		require.Equal(t, membersOf(1, 2, 3), p.h.node.membership())
	}
}

// Dissertation 4.2.2: a leader that is being removed completes the change without counting itself, and then transfers
// leadership.
func TestRemovedLeaderTransfersLeadership(t *testing.T) {
	for _, kind := range []ChangeKind{ChangeRemove, ChangeDemote} {
		c := startGroup(t, 3, 3, nil)
		h := c.hosts[0]
		require.NoError(t, h.changeMembership(changeRequest(newChange(kind, 1))))
		c.runUntil(3*electionTimeout, "another leads", func() bool { return h.node.role != RoleLeader && c.leader() != nil })
		require.Len(t, h.changeEnds, 1)
		require.Len(t, h.transferEnds, 1)
		require.NoError(t, h.transferEnds[0].Err)
		require.EqualValues(t, 2, c.leader().node.hardState.Term, "one election, at once")
		c.runFor(5 * electionTimeout)
		require.Equal(t, kind == ChangeRemove, h.node.Status().Refused.Reason == RefusalRemoved)
		require.Equal(t, RoleFollower, h.node.role)
	}
}

// A removed leader steps down even if no server takes over, so that it does not hold back proposals forever.
func TestRemovedLeaderStepsDownIfNoServerTakesOver(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.changeMembership(changeRequest(newChange(ChangeRemove, 1))))
	for p.h.node.membership().Changing() {
		p.runFor(2 * time.Millisecond)
		for _, id := range []ServerID{2, 3} {
			p.receiveAck(id, p.h.node.terms.last())
		}
	}
	_, err := p.h.propose(1)
	require.ErrorIs(t, err, ErrTransferring)
	p.respondFor(electionTimeout+20*time.Millisecond, 2, 3)
	require.Equal(t, RoleFollower, p.h.node.role)
	require.False(t, p.startsElection())
}

// A new leader continues the change that the previous leader started.
func TestNextLeaderContinuesTheChange(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	c.hosts[3].crash(0)
	require.NoError(t, c.hosts[0].changeMembership(changeRequest(newChange(ChangeAddVoter, 4), newChange(ChangeRemove, 1))))
	c.runFor(50 * time.Millisecond)
	c.hosts[0].crash(0)
	c.hosts[3].start()
	c.runUntil(10*electionTimeout, "the change comes to its end", func() bool {
		l := c.leader()
		return l != nil && !l.node.membership().Changing() && l.node.memberships[len(l.node.memberships)-1].Index <= l.node.commit
	})
	require.Equal(t, membersOf(2, 3, 4), c.leader().node.membership())
	c.hosts[0].start()
	c.runUntil(10*electionTimeout, "who was down is told", func() bool {
		return c.hosts[0].node.Status().Refused.Reason == RefusalRemoved
	})
	require.Equal(t, Never, c.hosts[0].node.Deadline())
}

// The response that commits a change can arrive in the same turn as the request for the next change. The end of the
// first change must be reported before the second starts. Otherwise the first caller would see the result of the second
// change.
func TestEndOfAChangeIsReportedBeforeTheNextChangeStarts(t *testing.T) {
	remove := changeRequest(Change{Kind: ChangeRemove, Member: Member{ID: 4}})
	begun := func(t *testing.T) (*scriptedCluster, Index) {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		p.h.changeEnds = nil
		require.NoError(t, p.h.node.ChangeMembership(p.now, changeRequest(Change{Kind: ChangeAddLearner, Member: Member{ID: 4, Store: StoreID{4}}})))
		p.h.endTurn()
		p.runFor(2 * time.Millisecond)
		require.Empty(t, p.h.changeEnds)
		return p, p.h.node.terms.last()
	}
	t.Run("committed in this turn", func(t *testing.T) {
		p, last := begun(t)
		n := p.h.node
		p.h.step(Message{
			Type: MessageAppendResponse, Group: DefaultGroup, From: 2, To: 1, FromStore: storeOf(2, 1), FromRun: 2, Term: n.hardState.Term,
			Match: last, LastIndex: last, Round: n.leadership.round,
		})
		require.Equal(t, last, n.commit)
		require.ErrorIs(t, n.ChangeMembership(p.now, remove), ErrChangeEarly)
		p.h.endTurn()
		require.Len(t, p.h.changeEnds, 1)
		require.Equal(t, last, p.h.changeEnds[0].At.Index)
		require.NoError(t, n.ChangeMembership(p.now, remove))
	})
	t.Run("asked for again", func(t *testing.T) {
		p, last := begun(t)
		n := p.h.node
		p.receiveAck(2, last)
		p.h.changeEnds = nil
		require.NoError(t, n.ChangeMembership(p.now, changeRequest(Change{Kind: ChangeAddLearner, Member: Member{ID: 4, Store: StoreID{4}}})))
		require.ErrorIs(t, n.ChangeMembership(p.now, remove), ErrChangeEarly)
		p.h.endTurn()
		require.Len(t, p.h.changeEnds, 1)
		require.NoError(t, n.ChangeMembership(p.now, remove))
	})
}
