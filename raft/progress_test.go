package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// After a restart, messages from the old and the new process can overlap. A delayed response from the old process must
// not be mistaken for a lost log, which would exclude a healthy server.
func TestDelayedResponseFromBeforeARestartIsNotALostLog(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	_, err := p.h.propose(3)
	require.NoError(t, err)
	p.h.endTurn()
	p.receive(2, Message{Type: MessageAppendResponse, Term: term, FromRun: 8, Match: 4, LastIndex: 4, Round: 1})
	p.receive(2, Message{Type: MessageAppendResponse, Term: term, FromRun: 7, Match: 1, LastIndex: 1, Round: 1})
	require.False(t, p.h.node.leadership.progressOf(2, storeOf(2, 1)).lostLog)
}

// A follower has lost entries if it answers a round that started after its acknowledgement with a shorter log. The
// process run does not matter.
func TestFollowerThatLostAcknowledgedEntriesIsRefused(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	_, err := p.h.propose(3)
	require.NoError(t, err)
	p.h.endTurn()
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageAppendResponse, Term: term, FromRun: 7, Match: 4, LastIndex: 4, Round: p.h.node.leadership.round})
	require.EqualValues(t, 4, p.h.node.commit)
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.takeSentTo(2)
	p.receive(2, Message{
		Type: MessageAppendResponse, Term: term, FromRun: 8, Reject: true, PrevIndex: 4, HintIndex: 1, HintTerm: term,
		LastIndex: 1, Round: p.h.node.leadership.round,
	})
	refusals := p.takeSentTo(2, MessageRefusal)
	require.Len(t, refusals, 1)
	require.Equal(t, RefusalLostLog, refusals[0].Refusal)
	require.True(t, p.h.node.leadership.progressOf(2, storeOf(2, 1)).lostLog)
}

// An old copy of a store may have as many entries as were acknowledged, but from an older term. The leader must detect
// this from the last term. Otherwise the follower would reject all later appends forever.
func TestFollowerWhoseLogRevertsToAnOlderTermIsRefused(t *testing.T) {
	for _, late := range []bool{false, true} {
		p := startScripted(t, 3, nil, func(d *disk) { d.hardState = HardState{Term: 2} })
		term := p.becomeLeader(2, 3)
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.takeSentTo(2)
		round := p.h.node.leadership.round
		if late {
			round = p.h.node.leadership.progressOf(2, storeOf(2, 1)).matchRound
		}
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, FromRun: 8, LastIndex: 1, LastTerm: term - 1, Round: round})
		require.Equal(t, !late, p.h.node.leadership.progressOf(2, storeOf(2, 1)).lostLog, "what it said before it acknowledged proves nothing")
		if !late {
			require.Equal(t, RefusalLostLog, p.takeSentTo(2, MessageRefusal)[0].Refusal)
		}
	}
}

// Until it is replaced, a follower with a lost log counts neither for commits nor for read rounds.
func TestFollowerWithALostLogDoesNotCountTowardAQuorum(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.receive(2, Message{Type: MessageAppendResponse, Term: term, FromRun: 7, Match: 1, LastIndex: 1, Round: p.h.node.leadership.round})
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.receive(2, Message{
		Type: MessageAppendResponse, Term: term, FromRun: 8, Reject: true, PrevIndex: 1, LastIndex: 0, Round: p.h.node.leadership.round,
	})
	require.True(t, p.h.node.leadership.progressOf(2, storeOf(2, 1)).lostLog)
	p.runFor(p.h.node.config.HeartbeatInterval)
	confirmed := p.h.node.leadership.confirmedRound
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, FromRun: 8, Round: p.h.node.leadership.round})
	require.Equal(t, confirmed, p.h.node.leadership.confirmedRound, "a server that forgot its log may have forgotten its vote")
	p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round})
	require.Greater(t, p.h.node.leadership.confirmedRound, confirmed)
}

// A follower that cannot restore its own snapshot still votes and acknowledges entries. It asks for the leader's
// snapshot in addition to the log, even if that snapshot is too old to help.
func TestFollowerThatCannotRestoreStillReceivesTheLog(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.runFor(time.Millisecond)
	meta, ok := p.h.takeSnapshot()
	require.True(t, ok)
	p.h.reportSnapshot(meta)
	p.h.endTurn()
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.takeSentTo(2)
	for range 3 {
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, WantSnapshot: true})
		_, err := p.h.propose(1)
		require.NoError(t, err)
		p.h.endTurn()
		p.runFor(p.h.node.config.HeartbeatInterval)
		require.Len(t, p.takeSentTo(2, MessageAppendRequest), 1)
		p.receiveAck(2, p.h.node.terms.last())
	}
	p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, WantSnapshot: true})
	offers := p.takeSentTo(2, MessageSnapshotOffer)
	require.Len(t, offers, 1)
	require.Equal(t, meta.Index, offers[0].Snapshot.Index)
}

// A lost append is also resent to a follower that is waiting for a snapshot.
func TestLostAppendsAreResentToAFollowerThatNeedsASnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.runFor(time.Millisecond)
	meta, ok := p.h.takeSnapshot()
	require.True(t, ok)
	p.h.reportSnapshot(meta)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	p.takeSentTo(2)
	for range stallHeartbeats + 2 {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, WantSnapshot: true})
	}
	require.NotEmpty(t, p.takeSentTo(2, MessageAppendRequest))
}

// A follower that was down during the election misses the first probe. The leader must repeat the probe at the same
// index. Restarting from match, which is still zero, would needlessly send the whole log or a snapshot.
func TestLostProbeIsResentAtTheSameIndex(t *testing.T) {
	entries := logOf(1, 1, 1, 1, 1, 1)
	compacted := func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, entries)
		d.log.compact(4)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}
	}
	for _, fillLost := range []bool{false, true} {
		p := startScripted(t, 3, nil, compacted)
		if fillLost {
			// Every block must be read from disk, and every read fails.
			p.timing.cacheLag, p.timing.fillFailureRate = 0, 1
		}
		term := p.becomeLeader(3)
		p.takeSentTo(2)
		for range stallHeartbeats + 2 {
			p.runFor(p.h.node.config.HeartbeatInterval)
			p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round})
		}
		require.Empty(t, p.takeSentTo(2, MessageSnapshotOffer))
		require.EqualValues(t, 7, p.h.node.leadership.progressOf(2, storeOf(2, 1)).next)
	}
}

// While the leader reads old entries for a follower, delayed responses may show that the follower already has them. The
// result of the read must then be ignored. Otherwise the leader could offer a snapshot below match, which breaks an
// invariant and stops the replica.
func TestLogReadIsIgnoredIfTheFollowerAlreadyHasTheEntries(t *testing.T) {
	for _, result := range []FillResult{FillRead, FillDropped, FillCompacted} {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		p.runFor(2 * time.Millisecond)
		meta, ok := p.h.takeSnapshot()
		require.True(t, ok)
		p.h.reportSnapshot(meta)
		p.timing.cacheLag, p.timing.fillDelay = 0, time.Hour
		_, err := p.h.propose(3)
		require.NoError(t, err)
		p.h.endTurn()
		of := p.h.node.leadership.progressOf(2, storeOf(2, 1))
		seq := of.fillSeq
		require.NotZero(t, seq)
		p.receiveAck(2, 3)
		_, send := p.h.node.Filled(p.now, 2, storeOf(2, 1), seq, result, 3, 80)
		require.False(t, send)
		p.h.endTurn()
		require.Equal(t, ProgressStream, of.state)
		require.EqualValues(t, 4, of.next)
		require.NotZero(t, of.fillSeq, "what is still missing is read at once")
	}
}

// A failed read is retried after some heartbeats, not in a busy loop.
func TestFailedLogReadIsRetriedOnlyAfterSomeHeartbeats(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.timing.cacheLag, p.timing.fillDelay = 0, time.Hour
	_, err := p.h.propose(3)
	require.NoError(t, err)
	p.h.endTurn()
	of := p.h.node.leadership.progressOf(2, storeOf(2, 1))
	fills := 0
	for seq := of.fillSeq; ; seq = of.fillSeq {
		require.NotZero(t, seq)
		fills++
		_, send := p.h.node.Filled(p.now, 2, storeOf(2, 1), seq, FillDropped, 0, 0)
		require.False(t, send)
		p.h.endTurn()
		require.Zero(t, of.fillSeq)
		if fills == 3 {
			return
		}
		for range stallHeartbeats + 1 {
			p.runFor(p.h.node.config.HeartbeatInterval)
			p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round})
		}
	}
}

// A heartbeat response repeats the durable match index. Without that, a lost acknowledgement would leave an entry
// uncommitted in an idle group although a quorum has it (camunda#8324).
func TestHeartbeatResponseReplacesALostAcknowledgement(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	p.runFor(p.h.node.config.HeartbeatInterval)
	last := p.h.node.terms.last()
	require.Less(t, p.h.node.commit, last)
	p.receive(2, Message{
		Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, LastIndex: last, LastTerm: term, Match: last,
	})
	require.Equal(t, last, p.h.node.commit)
}

// The leader does not resend entries that a follower has received but not saved yet.
func TestAppendIsNotResentToAFollowerWithASlowDisk(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	p.receiveAck(2, 1)
	p.takeSentTo(2)
	_, err := p.h.propose(1)
	require.NoError(t, err)
	p.h.endTurn()
	require.Len(t, p.takeSentTo(2, MessageAppendRequest), 1)
	last := p.h.node.terms.last()
	for range 4 * stallHeartbeats {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.receive(2, Message{
			Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, LastIndex: last, LastTerm: term, Match: 1,
		})
		p.receive(3, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round})
	}
	for _, m := range p.takeSentTo(2, MessageAppendRequest) {
		require.Equal(t, m.First, m.Next)
	}
}

// A delayed rejection must not move the next index below match (etcd pull request 1207). Nor may it make the leader
// step backward through a log that a snapshot has replaced (NuRaft#102).
func TestStaleRejectionDoesNotLowerTheNextIndex(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2, 2, 3, 3)
	term := p.becomeLeader(2, 3)
	of := p.h.node.leadership.progressOf(2, storeOf(2, 1))
	late := func(prev, hint Index) {
		p.receive(2, Message{
			Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: prev, HintIndex: hint, HintTerm: 1, LastIndex: 7, Round: 1,
		})
	}
	require.Equal(t, ProgressStream, of.state)
	p.takeSentTo(2)
	for prev := Index(1); prev <= 7; prev++ {
		late(prev, 0)
	}
	require.Equal(t, ProgressStream, of.state)
	require.EqualValues(t, 7, of.match)
	require.EqualValues(t, 8, of.next)

	// This is the state after the follower has installed a snapshot: the probe starts after match.
	of.enterState(ProgressProbe, of.match+1)
	p.h.endTurn()
	for prev := Index(1); prev <= 6; prev++ {
		late(prev, prev-1)
		require.EqualValues(t, 8, of.next, "a rejection at %d", prev)
	}
	require.Len(t, p.takeSentTo(2, MessageAppendRequest), 1, "one probe, and nothing for the late ones")
	// A current rejection lowers the next index, but never below match.
	of.match = 3
	late(7, 1)
	require.EqualValues(t, 4, of.next)
}

// Two stores share one server id during a replacement. A lost message or a finished Fill for one store must not affect
// the other.
func TestEventsForAnotherStoreDoNotChangeProgress(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	of := p.h.node.leadership.progressOf(2, storeOf(2, 1))
	require.Equal(t, ProgressStream, of.reportedState())
	p.h.node.Unreachable(p.now, 2, storeOf(2, 2))
	require.Equal(t, ProgressStream, of.reportedState())
	p.h.node.Unreachable(p.now, 2, storeOf(2, 1))
	require.Equal(t, ProgressProbe, of.reportedState())
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.receiveAck(2, p.h.node.terms.next-1)
	require.Equal(t, ProgressStream, of.reportedState())
	p.h.node.Unreachable(p.now, 2, StoreID{})
	require.Equal(t, ProgressProbe, of.reportedState(), "no store stands for all")

	p.runFor(p.h.node.config.HeartbeatInterval)
	p.receiveAck(2, p.h.node.terms.next-1)
	p.timing.cacheLag, p.timing.fillDelay = 0, time.Hour
	_, err := p.h.propose(3)
	require.NoError(t, err)
	p.h.endTurn()
	seq := of.fillSeq
	require.NotZero(t, seq)
	_, send := p.h.node.Filled(p.now, 2, storeOf(2, 2), seq, FillRead, p.h.node.terms.next, 80)
	require.False(t, send)
	require.Equal(t, seq, of.fillSeq)
}

// During a replacement, the old and the new store may need to exchange messages although they have the same server id.
func TestServerAcceptsMessagesFromAnotherStoreWithItsID(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	m := Message{Type: MessagePreVoteRequest, Group: DefaultGroup, From: 1, To: 1, Term: 9, LastIndex: 9, LastTerm: 8}
	m.FromStore = storeOf(1, 1)
	require.ErrorContains(t, p.h.node.validateMessage(&m), "from server 1 to server 1")
	m.FromStore = storeOf(1, 2)
	require.NoError(t, p.h.node.validateMessage(&m))
	p.h.step(m)
	require.Len(t, p.h.node.pendingActions().Sends, 1)
	answer := p.h.node.pendingActions().Sends[0].Message
	require.Equal(t, MessagePreVoteResponse, answer.Type)
	require.Equal(t, storeOf(1, 2), answer.ToStore)
	p.h.endTurn()
}

func TestOfferOfAStreamBelowTheMatchIndexKeepsTheLeaderRunning(t *testing.T) {
	p := startFollower(t, 3, 1, 1, 2, 2, 3, 3)
	term := p.becomeLeader(2, 3)
	n := p.h.node
	of := n.leadership.progressOf(2, storeOf(2, 1))
	of.stream.offered = SnapshotMeta{Index: 4, Term: 2}
	n.offerSnapshot(of, n.snapshot)
	require.EqualValues(t, 8, of.next)
	n.updateMatch(n.clock.now, of, &Message{Type: MessageAppendResponse, Term: term, Match: 4})
	require.Equal(t, ProgressProbe, of.state)
	require.EqualValues(t, 8, of.next)
}
