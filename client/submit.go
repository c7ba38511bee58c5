package client

import (
	"fmt"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/clientcore"
)

// Op selects the operation that Submit performs. Each Op corresponds to the Client method of the same name.
type Op = clientcore.Op

const (
	// OpPropose corresponds to Client.Propose. The body is the command.
	OpPropose Op = clientcore.OpPropose
	// OpQuery corresponds to Client.Query. The body is the query.
	OpQuery Op = clientcore.OpQuery
	// OpQueryLocal corresponds to Client.QueryLocal. The body is the query.
	OpQueryLocal Op = clientcore.OpQueryLocal
	// OpBarrier corresponds to Client.Barrier. It takes no body.
	OpBarrier Op = clientcore.OpBarrier
	// OpStatus corresponds to Client.Status. It takes no body. The result is the encoded status map described in
	// docs/spec/client-protocol.md.
	OpStatus Op = clientcore.OpStatus
	// OpMembers corresponds to Client.Members. It takes no body. Decode the result with ParseMembership.
	OpMembers Op = clientcore.OpMembers

	// OpChangeMembership corresponds to Client.ChangeMembership. Encode the body with AppendChange and decode the
	// result with ParseMembership.
	OpChangeMembership Op = clientcore.OpChangeMembership
	// OpPlanMembership corresponds to Client.PlanMembership. Encode the body with AppendChange and decode the result
	// with ParsePlan.
	OpPlanMembership Op = clientcore.OpPlanMembership
	// OpTransferLeadership corresponds to Client.TransferLeadership. Encode the body with AppendTransfer.
	OpTransferLeadership Op = clientcore.OpTransferLeadership
	// OpStepDown corresponds to Client.StepDown. It takes no body.
	OpStepDown Op = clientcore.OpStepDown
)

// Handle identifies a call so that it can be cancelled. The zero Handle does not refer to any call.
type Handle = clientcore.Handle

// Completion receives the outcome of a call started by Submit. Complete is called exactly once, on an arbitrary
// goroutine, possibly before Submit returns. It must not block, because that would delay other calls. It may retain
// result, and it may call Submit and Cancel but not Close.
type Completion interface {
	Complete(result []byte, err error)
}

// Submit starts a call asynchronously and delivers the outcome to done. op selects the operation, which has the same
// behaviour and errors as the corresponding Client method. The consistency argument applies only to OpQuery; pass at
// most one value. Do not modify body until done is called. The call has no deadline: it stays pending until a response
// arrives or you call Cancel or Close.
//
// If Submit fails with an error that matches ErrMalformed or ErrBusy (see Options.SubmittedBytesMax), the call was not
// started and done is not called. Any other error indicates a bug in this package; the client has then stopped, and
// done may have been called.
func (c *Client) Submit(op Op, body []byte, done Completion, consistency ...Consistency) (Handle, error) {
	_, err := clientcore.CheckConsistency(op, consistency)
	switch {
	case op < OpPropose || op > OpStepDown:
		return Handle{}, fmt.Errorf("%w: unknown operation: %d", ErrMalformed, op)
	case err != nil:
		return Handle{}, err
	case done == nil:
		return Handle{}, fmt.Errorf("%w: the Completion passed to Submit must not be nil", ErrMalformed)
	}
	counted := &submission{done: done, pendingBytes: &c.submittedBytes, bytes: int64(len(body)) + submissionOverheadBytes}
	if before := c.submittedBytes.Add(counted.bytes) - counted.bytes; before > 0 && before+counted.bytes > c.options.SubmittedBytesMax {
		c.submittedBytes.Add(-counted.bytes)
		return Handle{}, fmt.Errorf("%w: pending calls already use %d bytes, and this call would exceed the limit of %d (SubmittedBytesMax): retry after some calls have completed",
			ErrBusy, before, c.options.SubmittedBytesMax)
	}
	return c.startCall(op, body, counted, consistency)
}

// submissionOverheadBytes is the approximate memory that a call uses in addition to its body.
const submissionOverheadBytes = 256

// submission wraps the Completion of a Submit call and releases the call's share of SubmittedBytesMax. A call that
// exceeds the limit by itself is accepted if no other call is pending.
type submission struct {
	done         Completion
	pendingBytes *atomic.Int64
	bytes        int64
}

// Complete implements Completion.
func (s *submission) Complete(result []byte, err error) { s.CompleteIndexed(0, result, err) }

// CompleteIndexed implements IndexedCompletion.
func (s *submission) CompleteIndexed(index uint64, result []byte, err error) {
	s.pendingBytes.Add(-s.bytes)
	completeIndexed(s.done, index, result, err)
}

// Cancel ends a pending call, which then completes with an error that matches cause. The error also matches ErrUnknown
// if the command may have been sent, and ErrNotSent otherwise. Cancel does nothing if the call has already completed.
func (c *Client) Cancel(h Handle, cause error) error { return c.cancel(h, cause) }

// pendingCompletion is the outcome of a Submit call. It is delivered after the client's lock has been released.
type pendingCompletion struct {
	done   Completion
	result []byte
	index  uint64
	err    error
}

// runCompletions delivers outcomes to their Completions. A panic in one Completion affects neither the other
// Completions nor the process.
func runCompletions(all []pendingCompletion) {
	for i := range all {
		func() {
			// Ignore panics: a bug in the application's callback must not make the library end the process.
			defer func() { _ = recover() }()
			completeIndexed(all[i].done, all[i].index, all[i].result, all[i].err)
		}()
	}
}
