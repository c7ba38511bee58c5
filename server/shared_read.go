package server

import (
	"context"
	"errors"
	"fmt"
)

// sharedRead is one barrier for all callers of Query that arrive between two turns. They need the same confirmation, so
// the replica handles them as one request. A caller can join only while the request is in the inbox: a confirmation that
// began before a query proves nothing about it.
type sharedRead struct {
	answered chan struct{}
	err      error // valid after answered is closed
	joined   int   // callers beside the first; guarded by inbox.mu until the turn begins
}

// others returns how many queries s stands for beside the one that the replica sees. s may be nil.
func (s *sharedRead) others() int {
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

// shareRead joins the next turn's shared read. wake says whether a turn should follow for its sake.
func (b *inbox) shareRead() (_ *sharedRead, wake bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.in.shared != nil && b.closed == nil {
		b.in.shared.joined++
		return b.in.shared, false, nil
	}
	q := query{confirm: true}
	if err := b.admit(q.size(), requestRead); err != nil {
		return nil, false, err
	}
	b.in.shared = &sharedRead{answered: make(chan struct{})}
	q.done = b.in.shared
	b.in.queries = append(b.in.queries, q)
	return b.in.shared, !b.confirming, nil
}

// awaitLinearizable waits until the state machine includes every write that was acknowledged before the call.
func (g *group) awaitLinearizable(ctx context.Context) error {
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	read, wake, err := g.inbox.shareRead()
	if err != nil {
		return err
	}
	if wake {
		g.runAwaited()
	}
	if ctx.Done() == nil {
		<-read.answered
		return read.err
	}
	select {
	case <-read.answered:
		return read.err
	case <-ctx.Done():
		return errors.Join(ErrNotSent, context.Cause(ctx))
	}
}
