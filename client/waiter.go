package client

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
)

// waiter passes the outcome of a call to the goroutine that is blocked on it. Waiters can be pooled because that
// goroutine always waits for the outcome, even after it cancels the call. A late wake-up or attempt from an earlier call
// is harmless.
type waiter struct {
	wakeup   chan struct{} // wakes the blocked goroutine; has capacity 1
	finished atomic.Bool   // set once result, index and err are valid
	result   []byte
	index    uint64
	err      error

	answered atomic.Pointer[attempt] // a local server's response, which the blocked goroutine reports to the core
	handle   Handle                  // the call's handle; with a lent session, clientcore.Core.Recall sets it under the client's lock
	turn     wire.LocalTurn          // the local server's turn, which the caller runs after releasing the client's lock
}

// callerGone is a sentinel for waiter.answered. It means that no goroutine is waiting, so a late response goes to reportLoop.
var callerGone = new(attempt)

func (w *waiter) wake() { chans.Notify(w.wakeup) }

func (c *Client) call(ctx context.Context, op Op, body []byte, consistency ...Consistency) ([]byte, error) {
	result, _, err := c.callIndexed(ctx, op, body, consistency...)
	return result, err
}

func (c *Client) callIndexed(ctx context.Context, op Op, body []byte, consistency ...Consistency) (result []byte, index uint64, err error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	if op != OpPropose && op != OpQuery && op != OpQueryLocal && progress.IsWatched(ctx) {
		finish := c.driver().watched.add(ctx)
		defer func() { finish(err) }()
	}
	w := c.waiters.Get().(*waiter)
	w.answered.Store(nil)
	var lent *clientcore.Loan
	if op == OpPropose {
		lent = c.proposeUnderLoan(w, body)
	}
	if lent == nil {
		w.handle, err = c.startCall(op, body, w, consistency)
	}
	if err == nil {
		err = c.await(ctx, w, lent)
	}
	if err != nil {
		return nil, 0, err // the core may still refer to w, so w does not return to the pool
	}
	result, index, err = w.result, w.index, w.err
	w.result, w.err = nil, nil
	w.finished.Store(false)
	if late := w.answered.Swap(callerGone); late != nil {
		late.path.reportLater(late)
	}
	c.waiters.Put(w)
	return result, index, err
}

// await blocks until w has its outcome. lent is the lent session that the call began on, or nil. It returns an error only
// after a panic in the client.
func (c *Client) await(ctx context.Context, w *waiter, lent *clientcore.Loan) (err error) {
	for done := ctx.Done(); err == nil; {
		if turn := w.turn; turn != nil {
			w.turn = nil
			turn.RunForBlockedCaller()
		}
		if w.finished.Load() {
			break
		}
		cancelled := !w.sleep(done)
		if a := w.answered.Swap(nil); a != nil {
			if a.finishUnderLoan(w) {
				break
			}
			err = a.report(w)
		}
		if cancelled && lent != nil && err == nil {
			err = c.runEvent(func() { c.core.Recall(lent) })
		}
		if cancelled && err == nil {
			done, err = nil, c.cancel(w.handle, context.Cause(ctx))
		}
	}
	return err
}

// sleep waits for a wake-up. It returns false if done, which may be nil, is closed first.
func (w *waiter) sleep(done <-chan struct{}) bool {
	if done == nil {
		<-w.wakeup
		return true
	}
	select {
	case <-w.wakeup:
		return true
	case <-done:
		return false
	}
}
