package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// SubmitQueryContext is the asynchronous form of Query. While the query waits, it needs no goroutine, and ends when ctx
// is done. Do not modify q until done has received the outcome.
func (s *Server) SubmitQueryContext(ctx context.Context, group raft.GroupID, q []byte, done Completion, consistency ...Consistency) {
	caller := context.Background()
	if _, leaves := done.(apply.CancellableCompletion); leaves {
		caller = ctx
	}
	s.submitOwnQuery(caller, group, q, &firstRun{s: s, ctx: ctx, group: group, query: q, done: done}, consistency...)
}

// firstRun is the Completion of a query's first execution. If the result is "not yet", it resubmits the query as a waiting query.
type firstRun struct {
	s     *Server
	ctx   context.Context
	group raft.GroupID
	query []byte
	done  Completion
}

// Complete implements Completion.
func (f *firstRun) Complete(result []byte, err error) { f.done.Complete(result, err) }

// CompleteAt implements IndexCompletion.
func (f *firstRun) CompleteAt(index raft.Index, result []byte, err error) {
	if notYet := asNotYet(err); notYet != nil {
		f.s.waitUntilDone(f.ctx, f.group, f.query, notYet.Index, f.done)
		return
	}
	apply.CompleteAt(f.done, index, result, err)
}

func asNotYet(err error) *wire.NotYetError {
	if err == nil {
		return nil
	}
	var notYet *wire.NotYetError
	errors.As(err, &notYet)
	return notYet
}

// awaitAnswer returns the outcome of a query's first run, unless that is "not yet". Then it waits for the answer.
func (s *Server) awaitAnswer(ctx context.Context, group raft.GroupID, q, result []byte, err error) ([]byte, error) {
	notYet := asNotYet(err)
	if notYet == nil {
		return result, s.explainTimeout(group, err)
	}
	w := s.newBlockingCall()
	s.waitUntilDone(ctx, group, q, notYet.Index, w)
	return w.wait(context.Background(), nil)
}

// waitUntilDone submits a waiting query whose first execution, at index, returned "not yet". The query is cancelled when
// ctx is done.
func (s *Server) waitUntilDone(ctx context.Context, group raft.GroupID, q []byte, index raft.Index, done Completion) {
	call := &contextCall{done: done, index: index}
	w := s.newWaitingQuery(group, q, call)
	if w == nil {
		return
	}
	call.mu.Lock()
	call.stop = context.AfterFunc(ctx, func() {
		apply.FailCall(w, fmt.Errorf("%w: %w (the query had no answer yet)", ErrNotSent, context.Cause(ctx)))
	})
	call.mu.Unlock()
	s.submitQuery(group, replica.WaitingRead(w, Consistency{Level: Bounded, MinIndex: max(index, 1)}, false))
}

// contextCall is the Completion of a waiting query that watches a context.
type contextCall struct {
	done  Completion
	index raft.Index // the applied index at the query's first execution
	mu    sync.Mutex
	stop  func() bool // stops watching the context; nil until that has begun
}

// InProcess marks the Completion of a waiting query whose caller runs in this process.
func (c *contextCall) InProcess() {}

func (c *contextCall) stopWatching() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stop != nil {
		c.stop()
	}
}

// Complete implements Completion.
func (c *contextCall) Complete(result []byte, err error) {
	c.stopWatching()
	if returned := new(*wire.ReturnedError); err != nil && !errors.As(err, returned) {
		err = &wire.ReturnedError{Cause: err, Index: c.index}
	}
	c.done.Complete(result, err)
}

// CompleteAt implements IndexCompletion.
func (c *contextCall) CompleteAt(index raft.Index, result []byte, err error) {
	c.stopWatching()
	apply.CompleteAt(c.done, index, result, err)
}

// newWaitingQuery returns a waiting query with a copy of q, which may be part of a much larger buffer. If the query is
// invalid, it completes done and returns nil.
func (s *Server) newWaitingQuery(group raft.GroupID, q []byte, done Completion) *apply.WaitingQuery {
	g, err := s.findGroup(group)
	if err == nil && len(q) > s.options.CommandBytesMax {
		err = s.tooLargeError("a query", q)
	}
	if err != nil {
		done.Complete(nil, err)
		return nil
	}
	return g.replica.Applier.Waiting().NewQuery(bytes.Clone(q), done)
}

// submitClientWait submits a client's waiting query.
func (b clientBackend) submitClientWait(r *wire.ClientRequest, c *clients.Call) {
	if w := b.newWaitingQuery(r.Group, r.Body, c); w != nil {
		c.SetCancel(func(why error) { w.Complete(nil, why) })
		b.submitQuery(r.Group, replica.WaitingRead(w, r.Consistency, !r.Any))
	}
}

// CountRead counts a linearizable read that the server does not see, because it shares another's query.
func (p placement) CountRead(id raft.GroupID) {
	if g := p.s.group(id); g != nil {
		g.replica.CountRead()
	}
}

// canShareRead reports whether a query is valid and linearizable, and may run on its caller's goroutine.
func (g *group) canShareRead(q []byte, consistency []Consistency) bool {
	namesDefault := len(consistency) == 1 && consistency[0] == Consistency{}
	linearizable := len(consistency) == 0 || namesDefault
	return linearizable && g.replica.Applier.ConcurrentQueries() && len(q) <= g.s.options.CommandBytesMax
}

// startSharedRead returns a read that is answered once the state machine includes every write that was acknowledged
// before the call.
func (g *group) startSharedRead(ctx context.Context) (*replica.SharedRead, error) {
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	read, wake, err := g.inbox.JoinSharedRead()
	if wake {
		g.runForBlockedCaller()
	}
	return read, err
}

// Consistency says how recent the result of a query must be. The zero value is Linearizable.
type Consistency = raft.Consistency

// The levels of Consistency, as in package raft.
const (
	// Linearizable reads reflect every write that was acknowledged before the query began. This is the default.
	Linearizable = raft.Linearizable
	// Stale reads return this server's local state, which may be arbitrarily out of date.
	Stale = raft.Stale
	// Lease reads rely on the leader's lease instead of a heartbeat round. They are linearizable provided that the
	// servers' clocks run at the same rate.
	Lease = raft.Lease
	// Bounded reads reflect all writes acknowledged more than MaxAge ago and all log entries up to MinIndex.
	Bounded = raft.Bounded
)

// explainTimeout adds the replica's lag to the error of a read whose context has ended.
func (s *Server) explainTimeout(group raft.GroupID, err error) error {
	if !errors.Is(err, ErrNotSent) {
		return err
	}
	g := s.group(group)
	if g == nil {
		return err
	}
	if lag := g.inbox.LagError(); lag != nil {
		return fmt.Errorf("%w: %w", err, lag)
	}
	return err
}
