package server

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// sharedRead is one barrier for all callers of Query that arrive between two turns. They need the same confirmation, so
// the replica handles them as one request. A caller can join only while the request is in the inbox: a confirmation that
// began before a query proves nothing about it.
type sharedRead struct {
	answered chan struct{}
	err      error // valid after answered is closed
	joined   int   // the number of callers after the first; guarded by inbox.mu until the turn begins
}

// extraCallers returns the number of callers in addition to the one that the replica sees. s may be nil.
func (s *sharedRead) extraCallers() int {
	if s == nil {
		return 0
	}
	return s.joined
}

// Complete implements Completion.
func (s *sharedRead) Complete(_ []byte, err error) {
	s.err = err
	close(s.answered)
}

// joinSharedRead joins the shared read of the next turn, or creates it. If wake is true, the caller must start a turn.
func (b *inbox) joinSharedRead() (_ *sharedRead, wake bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending.sharedRead != nil && b.closed == nil {
		b.pending.sharedRead.joined++
		return b.pending.sharedRead, false, nil
	}
	q := query{barrierOnly: true, inProcess: true}
	if err := b.admit(q.size(), q.kind()); err != nil {
		return nil, false, err
	}
	b.pending.sharedRead = &sharedRead{answered: make(chan struct{})}
	q.done = b.pending.sharedRead
	b.pending.queries = append(b.pending.queries, q)
	return b.pending.sharedRead, !b.readHold.includes(&q), nil
}

// CountRead counts a linearizable read that the server does not see, because it shares another's query.
func (p placement) CountRead(id raft.GroupID) {
	if g := p.s.group(id); g != nil {
		g.replica.countRead()
	}
}

// canShareRead reports whether a query is valid and linearizable, and may run on its caller's goroutine.
func (g *group) canShareRead(q []byte, consistency []Consistency) bool {
	namesDefault := len(consistency) == 1 && consistency[0] == Consistency{}
	linearizable := len(consistency) == 0 || namesDefault
	return linearizable && g.replica.applier.ConcurrentQueries() && len(q) <= g.s.options.CommandBytesMax
}

// startSharedRead returns a read that is answered once the state machine includes every write that was acknowledged
// before the call.
func (g *group) startSharedRead(ctx context.Context) (*sharedRead, error) {
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	read, wake, err := g.inbox.joinSharedRead()
	if wake {
		g.runForBlockedCaller()
	}
	return read, err
}
