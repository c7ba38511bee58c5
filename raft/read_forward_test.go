package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests cover reads on servers that are not the leader (dissertation 6.4). The leader's response must belong to
// the current request, however often it was repeated, and must follow a round that started after the request. In
// etcd#20418, a repeated request was completed by delayed responses to the first attempt.

// followerWithPendingRead starts a follower of server 2 and submits one read. It also returns the follower's
// ReadIndexRequest.
func followerWithPendingRead(t *testing.T, id ReadID) (*scriptedCluster, Message) {
	p := startScripted(t, 3, nil, func(d *disk) { d.hardState = HardState{Term: 1} })
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 1, Round: 1})
	require.NoError(t, p.h.read(id))
	p.h.endTurn()
	questions := p.takeSentTo(2, MessageReadIndexRequest)
	require.Len(t, questions, 1)
	return p, questions[0]
}

func (p *scriptedCluster) sendReadIndexResponse(from ServerID, question Message, index Index) {
	p.receive(from, Message{Type: MessageReadIndexResponse, Term: 1, Round: question.Round, Run: question.Run, Commit: index})
}

func (p *scriptedCluster) takeReadResults() []Read {
	reads := p.h.reads
	p.h.reads = nil
	return reads
}

func TestFollowerForwardsAReadToItsLeader(t *testing.T) {
	p, question := followerWithPendingRead(t, 7)
	require.Equal(t, p.h.config.Run, question.Run)
	p.sendReadIndexResponse(2, question, 0)
	require.Equal(t, []Read{{ID: 7}}, p.takeReadResults())
	p.sendReadIndexResponse(2, question, 0) // The network duplicates the response.
	require.Empty(t, p.takeReadResults())
}

// A response to an older request, or to a request from an earlier process run, may have been sent before the current
// read arrived.
func TestResponseToAnotherReadRequestIsIgnored(t *testing.T) {
	p, first := followerWithPendingRead(t, 1)
	p.sendReadIndexResponse(2, first, 0)
	require.Len(t, p.takeReadResults(), 1)
	require.NoError(t, p.h.read(2))
	p.h.endTurn()
	second := p.takeSentTo(2, MessageReadIndexRequest)[0]
	require.NotEqual(t, first.Round, second.Round)
	p.sendReadIndexResponse(2, first, 0)
	require.Empty(t, p.takeReadResults())
	other := second
	other.Run++
	p.sendReadIndexResponse(2, other, 0)
	require.Empty(t, p.takeReadResults())
	p.sendReadIndexResponse(3, second, 0) // The response may come from any server.
	require.Len(t, p.takeReadResults(), 1)
}

// A group that is closed and reopened within one process must not reuse request numbers.
func TestReadRequestNumbersAreNotReusedWithinAProcess(t *testing.T) {
	p, first := followerWithPendingRead(t, 1)
	p.runFor(time.Millisecond)
	n, err := NewNode(p.h.config, p.h.disk.state(), p.now)
	require.NoError(t, err)
	require.Greater(t, n.forwarded.requestNumber, uint64(first.Round))
}

// A read that arrives while a request is in flight needs the next request, because the response to the current one may
// already have been sent.
func TestNewReadsWaitForTheNextReadIndexRequest(t *testing.T) {
	p, first := followerWithPendingRead(t, 1)
	for id := ReadID(2); id < 5; id++ {
		require.NoError(t, p.h.read(id))
	}
	p.h.endTurn()
	require.Empty(t, p.takeSentTo(2, MessageReadIndexRequest))
	p.sendReadIndexResponse(2, first, 0)
	require.Equal(t, []Read{{ID: 1}}, p.takeReadResults())
	questions := p.takeSentTo(2, MessageReadIndexRequest)
	require.Len(t, questions, 1)
	p.sendReadIndexResponse(2, questions[0], 0)
	require.Len(t, p.takeReadResults(), 3)
}

// Messages can be lost and leaders can change. The request is repeated with the same number, and is sent to a new
// leader immediately.
func TestUnansweredReadIndexRequestIsRetried(t *testing.T) {
	p, question := followerWithPendingRead(t, 1)
	for range stallHeartbeats {
		require.Empty(t, p.takeSentTo(2, MessageReadIndexRequest))
		p.runFor(p.h.node.config.HeartbeatInterval)
	}
	again := p.takeSentTo(2, MessageReadIndexRequest)
	require.Len(t, again, 1)
	require.Equal(t, question.Round, again[0].Round)
	p.receive(3, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	p.runFor(2 * time.Millisecond)
	again = p.takeSentTo(3, MessageReadIndexRequest)
	require.Len(t, again, 1)
	require.Equal(t, question.Round, again[0].Round)
	require.EqualValues(t, 2, again[0].Term)
}

// Every read gets a result (tikv#4688), even if there is no leader, the leader does not respond, or the server has not
// joined its group yet.
func TestUnansweredReadTimesOut(t *testing.T) {
	for name, make := range map[string]func() *host{
		"no leader": func() *host {
			p := startScripted(t, 3, nil, nil)
			require.NoError(t, p.h.read(1))
			return p.h
		},
		"no answer": func() *host {
			p, _ := followerWithPendingRead(t, 1)
			require.NoError(t, p.h.read(2))
			return p.h
		},
		"joining": func() *host {
			c := newCluster(t, 1)
			c.addHosts(1, 0, nil)
			c.startAll()
			require.NoError(t, c.hosts[0].read(1))
			return c.hosts[0]
		},
		"not born yet": func() *host {
			c := newCluster(t, 1)
			c.addHosts(2, 2, nil)
			c.hosts[0].start()
			require.NoError(t, c.hosts[0].read(1))
			return c.hosts[0]
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := make()
			h.endTurn()
			require.Empty(t, h.reads)
			h.c.runFor(forwardWaitTimeouts*h.node.config.ElectionTimeoutMax + h.node.config.HeartbeatInterval)
			require.NotEmpty(t, h.reads)
			for _, r := range h.reads {
				require.ErrorIs(t, r.Err, ErrNotLeader)
			}
			require.Empty(t, h.c.history.undecidedReads())
		})
	}
}

// A server that becomes leader while its reads are pending confirms them with its own heartbeat round.
func TestNewLeaderConfirmsItsForwardedReadsWithAHeartbeatRound(t *testing.T) {
	p, question := followerWithPendingRead(t, 1)
	p.becomeLeader(2)
	p.sendReadIndexResponse(3, question, 0)
	require.Empty(t, p.takeReadResults(), "it is another read now")
	p.receiveAck(2, p.h.node.terms.last())
	require.Equal(t, []Read{{ID: 1, Index: 1}}, p.takeReadResults())
}

// sendReadIndexRequest delivers a ReadIndexRequest from another server, and returns the leader's responses.
func (p *scriptedCluster) sendReadIndexRequest(from ServerID, number Round) []Message {
	p.receive(from, Message{Type: MessageReadIndexRequest, Term: p.h.node.hardState.Term, Round: number, Run: 99})
	return p.takeSentTo(from, MessageReadIndexResponse)
}

// Dissertation 6.4, step 2: the leader responds after a quorum has confirmed a round that started after the request.
func TestLeaderAnswersAReadRequestOnlyAfterANewRound(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	require.NoError(t, p.h.read(1))
	p.h.endTurn() // A round is now in flight.
	require.Empty(t, p.sendReadIndexRequest(2, 5))
	p.receiveAck(3, 1)
	require.Empty(t, p.takeSentTo(2, MessageReadIndexResponse), "that round began before the question came")
	require.Empty(t, p.sendReadIndexRequest(2, 5), "asked again it is the same question")
	require.Len(t, p.h.node.leadership.reads, 1)
	p.receiveAck(3, 1)
	answers := p.takeSentTo(2, MessageReadIndexResponse)
	require.Len(t, answers, 1)
	require.EqualValues(t, 1, answers[0].Commit)
	require.EqualValues(t, 5, answers[0].Round)
	require.EqualValues(t, 99, answers[0].Run)
}

// Dissertation 6.4, step 1, also applies to forwarded reads (tikv#6340).
func TestLeaderAnswersNoReadRequestBeforeItsFirstCommit(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.h.expireElectionTimer()
	p.receive(2, Message{Type: MessagePreVoteResponse, Term: 1})
	p.runFor(2 * time.Millisecond)
	p.receive(2, Message{Type: MessageVoteResponse, Term: 1})
	require.Empty(t, p.sendReadIndexRequest(2, 1))
	for range 3 {
		p.runFor(p.h.node.config.HeartbeatInterval)
		p.confirmRoundWithPromise(3, 0)
	}
	require.Empty(t, p.takeSentTo(2, MessageReadIndexResponse))
	p.receiveAck(3, 1)
	p.runFor(p.h.node.config.HeartbeatInterval)
	p.receiveAck(3, 1)
	require.Len(t, p.takeSentTo(2, MessageReadIndexResponse), 1)
}

// Read requests must not fill the leader's memory. Requests from non-members or from another term are ignored.
func TestLeaderLimitsReadRequestsPerMember(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	term := p.becomeLeader(2, 3)
	require.NoError(t, p.h.read(1))
	p.h.endTurn() // No new round starts while this one is in flight.
	for number := Round(1); number < 100; number++ {
		require.Empty(t, p.sendReadIndexRequest(2, number))
	}
	require.Len(t, p.h.node.leadership.reads, 1+readRequestsPerMemberMax)
	p.receive(3, Message{Type: MessageReadIndexRequest, Term: term - 1, Round: 1})
	p.h.step(Message{
		Type: MessageReadIndexRequest, Group: DefaultGroup, From: 9, FromStore: storeOf(9, 1), To: 1, Term: term, Round: 1,
	})
	require.Len(t, p.h.node.leadership.reads, 1+readRequestsPerMemberMax)
	p.receiveAck(3, 1)
	p.receiveAck(3, 1)
	answers := p.takeSentTo(2, MessageReadIndexResponse)
	require.Len(t, answers, readRequestsPerMemberMax)
	require.EqualValues(t, 99, answers[len(answers)-1].Round, "the newest is the one that is waited for")
}
