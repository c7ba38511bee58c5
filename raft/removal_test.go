package raft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A server that was removed while it was down must learn of its removal, or it would campaign forever
// (canonical/raft#137). A server that was just added must ignore removal notices from peers that do not know of it yet.

func membersOf(ids ...ServerID) Membership {
	m := Membership{}
	for _, id := range ids {
		m.Voters = append(m.Voters, Member{ID: id, Store: storeOf(id, 1)})
	}
	return m
}

func membershipEntry(term Term, m Membership) entry {
	return entry{term: term, kind: KindMembership, body: encodeMembership(m)}
}

// followerWithoutLeader starts server 1 of three with the given log and no leader.
func followerWithoutLeader(t *testing.T, term Term, commit Index, entries ...entry) *scriptedCluster {
	return startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: term}, commit
		d.log.replaceFrom(1, withChainHashes(0, entries))
	})
}

func (p *scriptedCluster) receiveRemovalNotice(from ServerID, term Term, index Index) {
	p.receive(from, Message{Type: MessageRefusal, Refusal: RefusalRemoved, LastTerm: term, LastIndex: index})
}

func (p *scriptedCluster) startsElection() bool {
	p.h.expireElectionTimer()
	return p.h.node.role != RoleFollower
}

// After a removal notice, the server reports the removal and sends no more vote requests, but still grants votes.
func TestServerStartsNoElectionAfterARemovalNotice(t *testing.T) {
	p := followerWithoutLeader(t, 1, 1, commandEntry(1, "a"))
	require.True(t, p.startsElection())
	p.receiveRemovalNotice(2, 1, 2)
	require.Equal(t, RoleFollower, p.h.node.role)
	require.False(t, p.startsElection())
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
	p.receive(3, Message{Type: MessageRefusal, Refusal: RefusalNotBootstrapped})
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason, "a newcomer that knows nothing says nothing of that")
	p.h.step(Message{Type: MessageRefusal, Refusal: RefusalLostLog, Group: DefaultGroup, From: 4, FromStore: storeOf(4, 1), To: 1, Term: 1})
	p.h.endTurn()
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason, "what it has lost makes no difference")
	p.takeSentTo(3)
	require.Equal(t, Never, p.h.node.Deadline())
	require.True(t, p.grantsVote(3, 2, false), "4.2.3: the others may need its vote to bring the change to its end")
}

// checkNothingFollowsRemoval fails if a leader sends a former member data from after the entry that removed it.
func (c *cluster) checkNothingFollowsRemoval(h *host, m Message) {
	var last Index
	switch {
	case m.Type == MessageAppendRequest && m.Next > m.First:
		last = m.Next - 1
	case m.Type == MessageSnapshotOffer:
		last = m.Snapshot.Index
	default:
		return
	}
	if h.node.role != RoleLeader {
		return
	}
	at := h.node.memberships[len(h.node.memberships)-1]
	if _, member := at.Membership.Find(m.To, m.ToStore); !member && last > at.Index {
		c.fail("server %d is sent entry %d, but the membership of entry %d lacks it", m.To, last, at.Index)
	}
}

func TestRemovedServerGetsNothingFromAfterItsRemoval(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		c := startGroup(t, 3, 3, nil)
		leader, removed := c.hosts[0], c.hosts[2]
		removed.crash(0)
		require.NoError(t, leader.changeMembership(changeRequest(newChange(ChangeRemove, 3))))
		c.runUntil(electionTimeout, "the removal", func() bool { return len(leader.changeEnds) == 1 })
		removal := leader.node.commit
		_, err := leader.propose(3)
		require.NoError(t, err)
		leader.endTurn()
		c.runUntil(electionTimeout, "the later entries", func() bool { return leader.node.applied >= removal+3 })
		if compacted {
			meta, ok := leader.takeSnapshot()
			require.True(t, ok)
			leader.reportSnapshot(meta)
			leader.endTurn()
			c.runFor(electionTimeout / 4)
			leader.compactTo(removal)
		}
		removed.start()
		c.runUntil(10*electionTimeout, "the server learns of it, and the leader forgets it", func() bool {
			return removed.node.Status().Refused.Reason == RefusalRemoved && len(leader.node.leadership.progress) == 1
		})
		require.LessOrEqual(t, removed.node.terms.last(), removal)
	}
}

// The new server that has refused may never send another message: followers do not talk to each other.
func TestRefusalByANewServerEndsWithALeader(t *testing.T) {
	p := followerWithoutLeader(t, 1, 1, commandEntry(1, "a"))
	p.receive(3, Message{Type: MessageRefusal, Refusal: RefusalNotBootstrapped})
	require.Equal(t, RefusalNotBootstrapped, p.h.node.Status().Refused.Reason)
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	require.Zero(t, p.h.node.Status().Refused)
}

// Marks are compared by term first. A notice is ignored if it has a higher index but an older term, as with entries
// that were never committed. It is also ignored if the peer has not seen the entry that added this server.
func TestRemovalNoticeMustBeNewerThanTheLocalMembership(t *testing.T) {
	for _, c := range []struct {
		name  string
		term  Term
		index Index
		ok    bool
	}{
		{"an older entry", 2, 1, false},
		{"the own one", 3, 2, false},
		{"a higher index of an older term", 2, 9, false},
		{"a later entry", 3, 3, true},
		{"a newer term", 4, 3, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := followerWithoutLeader(t, 4, 1, commandEntry(2, "a"), membershipEntry(3, membersOf(1, 2, 3)))
			p.receiveRemovalNotice(2, c.term, c.index)
			require.Equal(t, !c.ok, p.startsElection())
		})
	}
}

// If the local membership entry was compacted, its Mark uses the snapshot's term. Marks must still be in log order.
func TestMarksStayInOrderWhenTheLogIsCompacted(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 5}, 4
		d.log.replaceFrom(1, withChainHashes(0, []entry{commandEntry(2, "a"), membershipEntry(2, membersOf(1, 2, 3)), commandEntry(3, "b"), commandEntry(3, "c")}))
		e, _ := d.log.at(4)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 3, Chain: e.chain, Membership: membersOf(1, 2, 3), MembershipIndex: 2, Size: 1}
		d.log.compact(4)
	})
	require.Equal(t, Mark{Term: 3, Index: 2}, p.h.node.markOf(p.h.node.memberships[0]))
	p.receiveRemovalNotice(2, 2, 1)
	require.True(t, p.startsElection(), "that is from before its addition")
	p.receiveRemovalNotice(2, 3, 5)
	require.False(t, p.startsElection(), "a membership after the snapshot has a later index, if it is of the snapshot's term")
}

// Only its quorum decides whether a leader stays, so a leader ignores removal notices.
func TestLeaderIgnoresARemovalNotice(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	p.receiveRemovalNotice(2, 9, 9)
	require.Equal(t, RoleLeader, p.h.node.role)
	require.False(t, p.h.node.hasRemovalNotice())
}

// receivePreVoteRequest delivers a pre-vote request, and returns the removal notices that server 1 sends in response.
func (p *scriptedCluster) receivePreVoteRequest(from ServerID, processRun int) []Message {
	p.h.step(Message{
		Type: MessagePreVoteRequest, Group: DefaultGroup, From: from, FromStore: storeOf(from, processRun), To: 1, Term: 9, LastIndex: 1, LastTerm: 1,
	})
	p.h.endTurn()
	return p.takeSentTo(from, MessageRefusal)
}

// A notice is sent only for a committed membership, and only if that membership lacks the sender's id and store.
func TestRemovalNoticeIsSentOnlyAfterTheRemovalIsCommitted(t *testing.T) {
	for _, commit := range []Index{1, 2} {
		p := followerWithoutLeader(t, 2, commit, commandEntry(1, "a"), membershipEntry(2, membersOf(1, 2)))
		told := p.receivePreVoteRequest(3, 1)
		require.Empty(t, p.receivePreVoteRequest(2, 1), "it is a member")
		if commit < 2 {
			require.Empty(t, told, "the entry may be cut off, and the server be a member again")
			continue
		}
		require.Len(t, told, 1)
		require.Equal(t, RefusalRemoved, told[0].Refusal)
		require.Equal(t, Mark{Term: 2, Index: 2}, Mark{Term: told[0].LastTerm, Index: told[0].LastIndex})
		require.Equal(t, storeOf(3, 1), told[0].ToStore)
	}
}

// An uncommitted membership may still be truncated. A server that is in neither membership gets a notice for the
// committed one.
func TestRemovalNoticeIsSentDespiteALaterUncommittedMembership(t *testing.T) {
	p := followerWithoutLeader(t, 3, 2, commandEntry(1, "a"), membershipEntry(2, membersOf(1, 2, 4)), membershipEntry(3, membersOf(1, 2, 5)))
	told := p.receivePreVoteRequest(3, 1)
	require.Len(t, told, 1)
	require.Equal(t, Mark{Term: 2, Index: 2}, Mark{Term: told[0].LastTerm, Index: told[0].LastIndex})
	require.Empty(t, p.receivePreVoteRequest(4, 1), "the one that is committed has it")
	require.Empty(t, p.receivePreVoteRequest(5, 1), "it may have been added")
}

// Two servers were removed together, and only one of them knows the remaining member. The notice that it receives
// proves that the entry in its log is committed. It can then notify the other server, although no leader has sent it
// the commit index.
func TestRemovedServerNotifiesOtherRemovedServers(t *testing.T) {
	for told, want := range map[Mark]int{{Term: 2, Index: 2}: 1, {Term: 3, Index: 2}: 0, {Term: 3, Index: 9}: 0} {
		p := followerWithoutLeader(t, 2, 1, commandEntry(1, "a"), membershipEntry(2, membersOf(2)))
		require.Empty(t, p.receivePreVoteRequest(3, 1))
		p.receiveRemovalNotice(2, told.Term, told.Index)
		require.Len(t, p.receivePreVoteRequest(3, 1), want, "%+v", told)
	}
}

// A replaced store gets a notice when it comes back, although its server id still belongs to a member.
func TestReplacedStoreReceivesARemovalNotice(t *testing.T) {
	m := membersOf(1, 2, 3)
	m.Voters[2].Store = storeOf(3, 2)
	p := followerWithoutLeader(t, 2, 2, commandEntry(1, "a"), membershipEntry(2, m))
	p.hosts[2].disk.store = storeOf(3, 1)
	told := p.receivePreVoteRequest(3, 1)
	require.Len(t, told, 1)
	require.Equal(t, storeOf(3, 1), told[0].ToStore)
}

// A newer membership that includes the server clears the notice. If that membership is truncated, the server can
// receive a new notice.
func TestAddingAServerAgainClearsItsRemovalNotice(t *testing.T) {
	p := followerWithoutLeader(t, 4, 1, commandEntry(1, "a"))
	p.receiveRemovalNotice(2, 3, 7)
	require.False(t, p.startsElection())
	p.receiveAppend(2, 5, 1, 1, 1, membershipEntry(2, membersOf(1, 2, 3)))
	require.True(t, p.h.node.hasRemovalNotice(), "that is older than what it was told of")
	p.receiveAppend(2, 5, 1, 1, 1, membershipEntry(5, membersOf(1, 2, 3)))
	require.False(t, p.h.node.hasRemovalNotice())
	require.True(t, p.startsElection())
	require.Zero(t, p.h.node.Status().Refused)
}

// The membership that adds the server again may arrive in a snapshot, where only the snapshot's term is known.
func TestSnapshotMakesAServerAMemberAgain(t *testing.T) {
	p := followerWithoutLeader(t, 5, 1, commandEntry(1, "a"))
	p.receiveRemovalNotice(2, 3, 7)
	require.True(t, p.h.node.hasRemovalNotice())
	meta := SnapshotMeta{
		Group: DefaultGroup, Index: 20, Term: 5, Chain: 1, Membership: membersOf(1, 2, 3), MembershipIndex: 9, Size: 1,
	}
	p.h.verifiedCommitMax = 20
	require.True(t, p.h.node.Installed(p.now, meta))
	p.h.endTurn()
	require.False(t, p.h.node.hasRemovalNotice())
}

// Dissertation 4.2.2: a server that has the uncommitted entry which removes it may be the only one that can commit that
// entry (openraft#2091).
func TestServerMayCampaignUntilItsRemovalIsCommitted(t *testing.T) {
	for _, commit := range []Index{1, 2} {
		p := followerWithoutLeader(t, 2, commit, commandEntry(1, "a"), membershipEntry(2, membersOf(2, 3)))
		require.Equal(t, commit < 2, p.startsElection())
		if commit < 2 {
			p.receive(2, Message{Type: MessagePreVoteResponse, Term: 3})
			require.Equal(t, RolePreCandidate, p.h.node.role, "it does not count itself")
			p.receive(3, Message{Type: MessagePreVoteResponse, Term: 3})
			require.Equal(t, RoleCandidate, p.h.node.role)
			p.receiveRemovalNotice(3, 2, 2)
			require.False(t, p.startsElection(), "that very entry is committed, it is told")
			require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
		}
	}
}

// The membership that included the server may be compacted while the server still knows its leader. It must not mistake
// itself for a joining server.
func TestServerStillReportsItsRemovalAfterCompaction(t *testing.T) {
	p := followerWithoutLeader(t, 2, 2, membershipEntry(1, membersOf(1, 2, 3)), membershipEntry(2, membersOf(2, 3)))
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
	p.h.node.terms.compact(2)
	p.h.node.dropOldMemberships()
	require.Len(t, p.h.node.memberships, 1)
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
}

// A delayed message from an old leader can arrive after a restart. It must not make a removed server appear to be
// joining forever.
func TestRemovedServerReportsItsRemovalOnceTheLeaderIsSilent(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 2}, 2
		d.log.replaceFrom(1, withChainHashes(0, []entry{membershipEntry(1, membersOf(1, 2, 3)), membershipEntry(2, membersOf(2, 3))}))
		e, _ := d.log.at(2)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 2, Term: 2, Chain: e.chain, Membership: membersOf(2, 3), MembershipIndex: 2, Size: 1}
		d.log.compact(2)
	})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	require.Equal(t, ServerID(2), p.h.node.Status().Leader)
	require.Equal(t, RefusalNone, p.h.node.Status().Refused.Reason, "it may be on its way back")
	p.runFor(2 * p.h.node.config.ElectionTimeoutMax)
	require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
	require.Equal(t, Never, p.h.node.Deadline())
	require.Empty(t, p.takeSentTo(2, MessagePreVoteRequest))
}

// Learners, former voters and servers that need a snapshot start no elections. They still send pre-vote requests, or
// they would never learn of their removal. Granted pre-votes do not make them candidates.
func TestServerThatCannotCampaignStillLearnsOfItsRemoval(t *testing.T) {
	learner := membersOf(2, 3)
	learner.Learners = []Member{{ID: 1, Store: storeOf(1, 1)}}
	for name, begin := range map[string]func() *scriptedCluster{
		"a learner": func() *scriptedCluster {
			return followerWithoutLeader(t, 2, 2, commandEntry(1, "a"), membershipEntry(2, learner))
		},
		"one that needs a snapshot": func() *scriptedCluster {
			p := followerWithoutLeader(t, 2, 2, commandEntry(1, "a"), membershipEntry(2, membersOf(1, 2, 3)))
			p.h.node.NeedSnapshot(p.now, true)
			p.h.endTurn()
			return p
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := begin()
			p.runFor(2 * p.h.node.config.ElectionTimeoutMax)
			require.NotEmpty(t, p.takeSentTo(2, MessagePreVoteRequest))
			p.receive(2, Message{Type: MessagePreVoteResponse, Term: 3})
			p.receive(3, Message{Type: MessagePreVoteResponse, Term: 3})
			require.Equal(t, RoleFollower, p.h.node.role)
			require.EqualValues(t, 2, p.h.node.hardState.Term)
			p.receiveRemovalNotice(2, 2, 3)
			p.takeSentTo(2)
			p.runFor(5 * p.h.node.config.ElectionTimeoutMax)
			require.Empty(t, p.takeSentTo(2), "it knows, and asks no more")
			require.Equal(t, RefusalRemoved, p.h.node.Status().Refused.Reason)
		})
	}
}

// During a replacement, both stores of one id can be voters, so they must accept each other's messages. A message with
// the receiver's own id is still dropped if it comes from the same store or is part of the bootstrap.
func TestTwoStoresWithTheSameIDCanExchangeMessages(t *testing.T) {
	old, other := membersOf(1, 2, 3), membersOf(1, 2, 3)
	other.Voters[0].Store = storeOf(1, 2)
	joint := Membership{Voters: other.Voters, Outgoing: old.Voters, WantedVoters: other.Voters}
	p := followerWithoutLeader(t, 2, 1, commandEntry(1, "a"), membershipEntry(2, joint))
	m := Message{Type: MessageVoteRequest, Group: DefaultGroup, From: 1, FromStore: storeOf(1, 1), To: 1, Term: 3, LastIndex: 2, LastTerm: 2}
	p.h.step(m)
	require.EqualValues(t, 2, p.h.node.hardState.Term, "that would be itself")
	m.FromStore = storeOf(1, 2)
	p.h.step(m)
	p.h.node.Saved(p.now, 99)
	require.Equal(t, HardState{Term: 3, Vote: 1, VoteStore: storeOf(1, 2)}, p.h.node.hardState)
	m.Type, m.Term = MessageBootstrapRequest, 0
	m.Birth = p.h.disk.bootstrap
	require.Error(t, p.h.node.validateMessage(&m))
	m.Type = MessageBootstrapResponse
	p.h.node.config.Founders = old.Voters
	require.NoError(t, p.h.node.validateMessage(&m), "the new store confirms the record to an initial member")
}
