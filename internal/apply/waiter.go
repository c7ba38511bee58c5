package apply

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Completion receives the outcome of a call. It has the same method as server.Completion.
type Completion interface {
	Complete(result []byte, err error)
}

// indexCompletion is the optional method of server.IndexCompletion.
type indexCompletion interface {
	CompleteAt(index raft.Index, result []byte, err error)
}

// CompleteAt passes an outcome to done. If the call was executed and done implements indexCompletion, done also receives
// the log index.
func CompleteAt(done Completion, index raft.Index, result []byte, err error) {
	if at, ok := done.(indexCompletion); ok && (err == nil || wire.ClassOf(err) == wire.ClassResult) {
		at.CompleteAt(index, result, err)
		return
	}
	done.Complete(result, err)
}

// FailCall passes err to done on behalf of a replica that is already stopping. A panic in done is ignored, because it
// could only stop the replica a second time.
func FailCall(done Completion, err error) {
	defer func() { _ = recover() }()
	done.Complete(nil, err)
}

// UnknownError returns an error that matches ErrUnknown and includes the cause, which may be nil.
func UnknownError(cause error) error {
	if cause == nil {
		return wire.ErrUnknown
	}
	return fmt.Errorf("%w: %w", wire.ErrUnknown, cause)
}

// StoppedError returns the error for calls to a replica that has stopped: ErrClosed, or ErrFenced with the cause.
func StoppedError(cause error) error {
	if cause == nil || errors.Is(cause, wire.ErrClosed) || errors.Is(cause, wire.ErrFenced) {
		return cause
	}
	return fmt.Errorf("%w: %w", wire.ErrFenced, cause)
}

// ErrLostLeadership is the outcome of a proposal whose leader stepped down before the entry was committed.
var ErrLostLeadership = fmt.Errorf("%w: the server lost leadership before the entry was committed", wire.ErrUnknown)

// Waiter is a caller that waits for the result of the entry with the given index and term.
type Waiter struct {
	Index raft.Index
	Term  raft.Term
	Done  Completion

	// claimed is 1 once the call is being completed. If the state machine hangs, the event loop fails the call while
	// the Applier still holds it, and only the first of the two may call Done.
	claimed uint32
}

func (w *Waiter) claim() bool { return atomic.CompareAndSwapUint32(&w.claimed, 0, 1) }

// Complete completes the call unless it is already complete. It is safe for concurrent use.
func (w *Waiter) Complete(result []byte, err error) {
	if w.claim() {
		w.Done.Complete(result, err)
	}
}

// completeAt is like Complete, but also passes the log index.
func (w *Waiter) completeAt(index raft.Index, result []byte, err error) {
	if w.claim() {
		CompleteAt(w.Done, index, result, err)
	}
}

// inexactIndexMarker is an optional interface of a Completion. MarkIndexInexact reports that the index passed next
// belongs to a retry, and not to the entry that executed the command.
type inexactIndexMarker interface{ MarkIndexInexact() }

// Answer is what an executed entry gives the caller of its command.
type Answer struct {
	Entry   raft.Index
	Waiter  *Waiter // nil if no caller waits on this server
	Outcome Outcome // set only during a Recording

	// executed is the entry that has executed the command, which precedes a retry. If that is unknown, it is zero, and the caller
	// gets Entry, because a read at that index also sees the command.
	executed raft.Index
	result   []byte
	err      error
}

// refusalAnswer returns the answer to an entry that no replica executes.
func refusalAnswer(entry raft.Index, waiter *Waiter, why error) Answer {
	return Answer{Entry: entry, Waiter: waiter, executed: entry, err: why}
}

// retryAnswer returns the answer to a retried command, from its cached outcome.
func retryAnswer(retry raft.Index, waiter *Waiter, kept *wire.Result) Answer {
	result, err := cachedOutcome(kept)
	return Answer{Entry: retry, Waiter: waiter, executed: raft.Index(cmp.Or(kept.Index, kept.LocalIndex)), result: result, err: err}
}

// Size returns the length of the result.
func (a *Answer) Size() int { return len(a.result) }

// Send completes the call unless it is already complete.
func (a *Answer) Send() {
	if !a.Waiter.claim() {
		return
	}
	if a.executed == 0 {
		if marker, ok := a.Waiter.Done.(inexactIndexMarker); ok {
			marker.MarkIndexInexact()
		}
	}
	CompleteAt(a.Waiter.Done, cmp.Or(a.executed, a.Entry), a.result, a.err)
}
