package server

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// Completion receives the outcome of a call started by one of the Submit methods. Complete is called exactly once, on
// an arbitrary goroutine. A slow Complete can stall the whole group, so it must return quickly. It must neither block
// nor call Server.Status. It may call Submit and SubmitQuery. It may retain result but must not modify it. A panic in
// Complete stops the replica.
type Completion = interface {
	Complete(result []byte, err error)
}

// IndexCompletion is an optional interface that a Completion can implement to receive the log index with each result.
type IndexCompletion interface {
	Completion
	// CompleteAt is called instead of Complete if the command or query was executed. If err is not nil, it matches
	// ErrResultTooLarge or ErrQuery. For a command, index is its log index. For a retry, it is the index at which the command was
	// first executed or, if the server no longer knows that, the index of the retry. For a query, it is the last index applied to
	// the state that was read. A Bounded query with MinIndex set to index sees a state that is at least as recent.
	CompleteAt(index raft.Index, result []byte, err error)
}

// Proposal is a request to append an entry to the log. Its effect depends on Kind:
//
//   - KindCommand executes Command, within a session if Session is not 0.
//   - KindSession opens a session if Session is 0. Otherwise it closes that session, or keeps it alive if Keep is set.
//   - KindRollback performs one step of a rollback to a backup. Command encodes the step (see set_back in
//     docs/spec/client-protocol.md). Applications should use client.Client.Rollback instead.
type Proposal struct {
	Group    raft.GroupID
	Kind     raft.Kind
	Session  uint64
	Sequence uint64
	Floor    uint64 // lowest sequence number for which the client is still awaiting a result
	Keep     bool   // with KindSession, keeps the session alive instead of closing it
	// Command must not change until Complete is called.
	Command []byte
	// Term, if not 0, is the only term in which the entry may be appended; see GroupStatus.Term. In any other term, the
	// error matches ErrNotLeader or ErrNoLeader. Use it for a command that depends on what this server has read as leader.
	Term raft.Term
}

// blockingCall is the Completion on which a synchronous call waits. It returns to a pool, with its buffer, once the
// caller has received the outcome. If the caller gives up, the outcome is still to come, so the blockingCall is not
// reused.
type blockingCall struct {
	result chan callResult
	buf    []byte
	pool   *sync.Pool

	isAbandoned atomic.Bool // the caller has given up
}

type callResult struct {
	result []byte
	err    error
}

// newBlockingCall returns an unused blockingCall. Each server has its own pool, because a channel from one synctest
// bubble must not be used in another.
func (s *Server) newBlockingCall() *blockingCall {
	if w, ok := s.callPool.Get().(*blockingCall); ok {
		return w
	}
	return &blockingCall{result: make(chan callResult, 1), pool: &s.callPool}
}

// pooledBufferBytesMax is the size of the largest buffer that a pooled blockingCall keeps.
const pooledBufferBytesMax = 64 << 10

// Complete implements Completion. It never blocks, because the channel has space for the only outcome.
func (w *blockingCall) Complete(result []byte, err error) { w.result <- callResult{result, err} }

// copyIfCancellable copies a command if ctx can be cancelled, because the caller may then return and reuse its slice
// before the command is encoded.
func (w *blockingCall) copyIfCancellable(ctx context.Context, command []byte) []byte {
	if ctx.Done() == nil {
		return command
	}
	w.buf = append(w.buf[:0], command...)
	return w.buf
}

// wait returns the outcome of the call. If ctx is done first, it returns an error that wraps both the given error and
// ctx's cause.
func (w *blockingCall) wait(ctx context.Context, lost error) ([]byte, error) {
	var a callResult
	if done := ctx.Done(); done == nil {
		a = <-w.result
	} else {
		select {
		case a = <-w.result:
		case <-done:
			w.isAbandoned.Store(true)
			return nil, errors.Join(lost, context.Cause(ctx))
		}
	}
	if cap(w.buf) > pooledBufferBytesMax {
		w.buf = nil
	}
	w.pool.Put(w)
	return a.result, a.err
}

// hasCallerLeft reports whether nobody can receive the outcome of a proposal.
func hasCallerLeft(done Completion) bool {
	switch call := done.(type) {
	case *blockingCall:
		return call.isAbandoned.Load()
	case *clients.Call:
		return call.Caller().HasLeft()
	}
	return false
}
