package raft

import "time"

// Followers and learners also serve linearizable reads. The server asks the leader for the read index, waits until its
// own state machine has applied that index, and then answers the read itself (dissertation 6.4). Only one request is in
// flight at a time. All reads that arrive meanwhile share the next request.

// forwardedReads tracks the reads of a server that is not the leader.
type forwardedReads struct {
	waiting  []forwardedRead // These reads wait for the next request to be sent.
	inflight []forwardedRead // These reads wait for the response to the current request.
	// requestNumber identifies the latest request. It is never reused within a process run.
	requestNumber uint64
	sentAt        time.Duration
}

type forwardedRead struct {
	id        ReadID
	arrivedAt time.Duration
}

// forwardRead queues a read on a server that is not the leader.
func (n *Node) forwardRead(id ReadID) {
	n.forwarded.waiting = append(n.forwarded.waiting, forwardedRead{id: id, arrivedAt: n.clock.now})
}

// forwardWaitTimeouts is the number of election timeouts for which a read waits for the leader's response. The wait is
// long enough to cover one election.
const forwardWaitTimeouts = 2

// sendForwardedReads fails the reads that have timed out, and sends or repeats the request for the read index if it is
// due.
func (n *Node) sendForwardedReads() {
	a := &n.forwarded
	if len(a.waiting)+len(a.inflight) == 0 {
		return
	}
	now := n.clock.now
	if n.role == RoleLeader {
		n.adoptForwardedReads()
		return
	}
	a.inflight, a.waiting = n.expireReads(a.inflight), n.expireReads(a.waiting)
	awaitsResponse := len(a.inflight) > 0 && now < n.readRetryAt()
	if n.leader == (peer{}) || awaitsResponse {
		return
	}
	if len(a.inflight) == 0 {
		if len(a.waiting) == 0 {
			return
		}
		a.requestNumber++
		a.inflight, a.waiting = a.waiting, a.inflight[:0]
	}
	a.sentAt = now
	m := Message{Type: MessageReadIndexRequest, To: n.leader.id, ToStore: n.leader.store, Term: n.hardState.Term, Run: n.config.Run}
	m.setReadNumber(a.requestNumber)
	n.queueMessage(m, n.saves.pendingSeq(n.saves.hardStateSeq))
}

// expireReads fails the reads that have timed out with ErrNotLeader, and returns the remaining reads.
func (n *Node) expireReads(list []forwardedRead) []forwardedRead {
	k := 0
	for ; k < len(list) && n.clock.now-list[k].arrivedAt >= forwardWaitTimeouts*n.timeoutMax(); k++ {
		n.reportRead(Read{ID: list[k].id, Err: ErrNotLeader})
	}
	return append(list[:0], list[k:]...)
}

// adoptForwardedReads turns the forwarded reads into local reads, because this server has become the leader.
func (n *Node) adoptForwardedReads() {
	a := &n.forwarded
	for _, list := range [][]forwardedRead{a.inflight, a.waiting} {
		for _, r := range list {
			n.leadership.reads = append(n.leadership.reads, pendingRead{id: r.id})
		}
	}
	a.inflight, a.waiting = a.inflight[:0], a.waiting[:0]
}

// scheduleReadRetry makes the next turn repeat the request for the read index. It is called when the leader changes.
func (n *Node) scheduleReadRetry() {
	n.forwarded.sentAt = n.clock.now - stallHeartbeats*n.config.HeartbeatInterval
}

func (n *Node) readRetryAt() time.Duration {
	return n.forwarded.sentAt + stallHeartbeats*n.config.HeartbeatInterval
}

// forwardDeadline returns the time of the next retry or timeout of a forwarded read.
func (n *Node) forwardDeadline() time.Duration {
	a := &n.forwarded
	at := Never
	if len(a.inflight) > 0 {
		at = a.inflight[0].arrivedAt + forwardWaitTimeouts*n.timeoutMax()
		if n.leader != (peer{}) {
			at = min(at, n.readRetryAt())
		}
	}
	if len(a.waiting) > 0 {
		at = min(at, a.waiting[0].arrivedAt+forwardWaitTimeouts*n.timeoutMax())
	}
	return at
}

// readRequestsPerMemberMax limits the read requests that a leader keeps for one member. A member normally has only one
// request in flight.
const readRequestsPerMemberMax = 4

// handleReadIndexRequest queues a member's request together with the leader's own reads.
func (n *Node) handleReadIndexRequest(now time.Duration, m *Message) {
	if n.adoptNewerTerm(now, m) {
		return
	}
	if n.role != RoleLeader || m.Term < n.hardState.Term {
		return
	}
	if n.leadership.progressOf(m.From, m.FromStore) == nil {
		return
	}
	n.wake()
	question := pendingRead{requester: m.sender(), run: m.Run, requestNumber: m.readNumber()}
	count, oldest := 0, -1
	for k, r := range n.leadership.reads {
		if r.requester == question.requester {
			if r.run == question.run && r.requestNumber == question.requestNumber {
				return // The request is a duplicate of one that is already queued.
			}
			count++
			if oldest < 0 {
				oldest = k
			}
		}
	}
	if count >= readRequestsPerMemberMax {
		n.leadership.reads = append(n.leadership.reads[:oldest], n.leadership.reads[oldest+1:]...)
	}
	n.leadership.reads = append(n.leadership.reads, question)
}

// handleReadIndexResponse completes the reads of the request in flight. The response is valid even if its sender has
// lost leadership since, because the index was confirmed after the request was sent. A response to a request from an
// earlier process run is ignored.
func (n *Node) handleReadIndexResponse(m *Message) {
	a := &n.forwarded
	// The index for an earlier request may miss writes that were acknowledged before the current reads arrived.
	answersLatestRequest := m.Run == n.config.Run && m.readNumber() == a.requestNumber
	if !answersLatestRequest || len(a.inflight) == 0 {
		return
	}
	for _, r := range a.inflight {
		n.reportRead(Read{ID: r.id, Index: m.Commit})
	}
	a.inflight = a.inflight[:0]
}

func (n *Node) reportRead(r Read) {
	a := n.pendingActions()
	a.Reads = append(a.Reads, r)
}
