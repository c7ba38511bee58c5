package client

import (
	"fmt"
	"sync/atomic"
)

// Completion receives the answer of a call that Submit began. Complete is called exactly once, on any goroutine,
// possibly before Submit returns. It must not block, because other calls wait for it. It may call Submit and Cancel,
// but not Close. It may keep result.
type Completion interface {
	Complete(result []byte, err error)
}

// Submit begins a call without waiting for its answer, which goes to done. op selects the kind of call and its errors.
// consistency applies only to OpQuery; pass at most one value. Do not change body until done is called.
//
// The call has no deadline: it ends when it is answered, by Cancel or by Close. If Submit's error matches ErrMalformed
// or ErrBusy (Options.SubmittedBytesMax is reached), the call did not begin, and done is not called. Any other error is
// a bug of this package: the client has stopped, and done may have been called.
func (c *Client) Submit(op Op, body []byte, done Completion, consistency ...Consistency) (Handle, error) {
	_, err := oneConsistency(op, consistency)
	switch {
	case op < OpPropose || op > OpStepDown:
		return Handle{}, fmt.Errorf("%w: unknown kind of call: %d", ErrMalformed, op)
	case err != nil:
		return Handle{}, err
	case done == nil:
		return Handle{}, fmt.Errorf("%w: the call has no Completion", ErrMalformed)
	}
	counted := &submission{done: done, all: &c.submitted, bytes: int64(len(body)) + submissionBytes}
	if before := c.submitted.Add(counted.bytes) - counted.bytes; before > 0 && before+counted.bytes > c.o.SubmittedBytesMax {
		c.submitted.Add(-counted.bytes)
		return Handle{}, fmt.Errorf("%w: unanswered calls use %d bytes, and the limit is %d (SubmittedBytesMax): submit again when some have ended",
			ErrBusy, before, c.o.SubmittedBytesMax)
	}
	var h Handle
	err = c.guarded(func() { h = c.core.Start(c.now(), op, body, counted, consistency...) })
	return h, err
}

// submissionBytes is about what a call takes beside its body.
const submissionBytes = 256

// submission is a call that Submit has begun. One that is larger than the limit can run alone.
type submission struct {
	done  Completion
	all   *atomic.Int64
	bytes int64
}

// Complete implements Completion.
func (s *submission) Complete(result []byte, err error) {
	s.all.Add(-s.bytes)
	s.done.Complete(result, err)
}

// Cancel ends a call. The call's error matches cause. It also matches ErrUnknown if the command may have been sent,
// otherwise ErrNotSent. Cancel does nothing if the call has ended.
func (c *Client) Cancel(h Handle, cause error) error { return c.cancel(h, cause) }

// ended is a call whose Completion is to be told once the client's lock is free.
type ended struct {
	done   Completion
	result []byte
	err    error
}

// tell tells Completions. One that panics loses its answer, not the process and not the answers of others.
func tell(all []ended) {
	for i := range all {
		func() {
			defer func() { _ = recover() }() // the host's own fault; a library does not end its process for it
			all[i].done.Complete(all[i].result, all[i].err)
		}()
	}
}
