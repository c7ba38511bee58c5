package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// While a read index is being confirmed, a new linearizable read needs the next confirmation anyway. So it waits in the inbox,
// and starts no turn of its own (design/server.md#rounds). Waiting never makes a read stale, because its
// confirmation only begins later.

// readHold says which linearizable reads wait in the inbox. Each value includes the reads of the previous one.
type readHold uint8

const (
	holdNoReads    readHold = iota
	holdLocalReads          // those of callers in the server's process
	holdAllReads
)

func (h readHold) includes(q *Query) bool {
	if q.Consistency.Level != raft.Linearizable {
		return false
	}
	return h == holdAllReads || h == holdLocalReads && q.kind() == requestInProcessRead
}

// hold returns which new reads may wait. It holds reads only if a turn is certain to come soon: a response causes one, and
// so does the next heartbeat of a leader, or the repeated request of a follower.
func (p *pendingReads) hold(now time.Duration) readHold {
	r := p.r
	if r.stopErr != nil || len(p.unconfirmed) == 0 {
		return holdNoReads
	}
	if r.role == raft.RoleLeader {
		if r.node.OverlapsReadRounds() {
			return holdNoReads
		}
		return holdAllReads
	}
	// A read's time limit begins with its turn. If it waited for a request that fails, it would be refused twice as late.
	expectsResponse := r.leader != 0 && now-p.unconfirmed[0].requestedAt < r.group.HeartbeatInterval
	if expectsResponse {
		return holdLocalReads // A client's read may need a redirect to the leader, which must not wait.
	}
	return holdNoReads
}

// setReadHold is called after each turn. If wake is true, reads that were held need a turn now.
func (b *Inbox) setReadHold(hold readHold) (wake bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	holdsFewer := hold < b.readHold
	b.readHold = hold
	return holdsFewer && len(b.pending.queries) > 0
}

// keepReads takes a few local reads back from the inputs of a turn that may finish the running confirmation. If that turn began
// their confirmation, the callers whom it answers would just miss it, and each read would wait for two. The caller holds mu.
func (b *Inbox) keepReads(in *Inputs) {
	mayFinishConfirmation := b.readHold != holdNoReads && len(in.Messages) > 0
	isLastTurn := b.closed != nil        // It must fail all reads.
	lacksSpace := b.blockedReceivers > 0 // Entries wait until the inbox is empty.
	if !mayFinishConfirmation || isLastTurn || lacksSpace {
		return
	}
	// Many callers are limited by the processor, and are better pipelined.
	if len(in.queries)+in.sharedRead.extraCallers() > CallersPerYield {
		return
	}
	if slices.ContainsFunc(in.queries, func(q Query) bool { return !holdLocalReads.includes(&q) }) {
		return
	}
	kept := b.pending // It is empty, because drain has just swapped the buffers.
	kept.queries, in.queries = in.queries, kept.queries
	kept.sharedRead, in.sharedRead = in.sharedRead, nil
	for i := range kept.queries {
		kept.bytes += kept.queries[i].size()
	}
	in.bytes -= kept.bytes
}

// SharedRead is one barrier for all callers of Query that arrive between two turns. They need the same confirmation, so
// the replica handles them as one request. A caller can join only while the request is in the inbox: a confirmation that
// began before a query proves nothing about it.
type SharedRead struct {
	Answered chan struct{}
	Err      error // valid after answered is closed
	joined   int   // the number of callers after the first; guarded by Inbox.mu until the turn begins
}

// extraCallers returns the number of callers in addition to the one that the replica sees. s may be nil.
func (s *SharedRead) extraCallers() int {
	if s == nil {
		return 0
	}
	return s.joined
}

// Complete implements Completion.
func (s *SharedRead) Complete(_ []byte, err error) {
	s.Err = err
	close(s.Answered)
}

// JoinSharedRead joins the shared read of the next turn, or creates it. If wake is true, the caller must start a turn.
func (b *Inbox) JoinSharedRead() (_ *SharedRead, wake bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending.sharedRead != nil && b.closed == nil {
		b.pending.sharedRead.joined++
		return b.pending.sharedRead, false, nil
	}
	q := Query{BarrierOnly: true, InProcess: true}
	if err := b.admit(q.size(), q.kind()); err != nil {
		return nil, false, err
	}
	b.pending.sharedRead = &SharedRead{Answered: make(chan struct{})}
	q.Done = b.pending.sharedRead
	b.pending.queries = append(b.pending.queries, q)
	return b.pending.sharedRead, !b.readHold.includes(&q), nil
}
