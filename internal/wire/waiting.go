package wire

import (
	"errors"

	"github.com/oarlock/oarlock/raft"
)

// NotYetError is the outcome of a query that the state machine cannot answer yet, for a request that does not wait. It
// has the code of ErrQuery, so that a client of release 0.1.0 or 0.2.0 reports it instead of retrying.
type NotYetError struct {
	Index raft.Index // the last entry of the state that was read
}

// Error implements error.
func (e *NotYetError) Error() string {
	return ErrQuery.Error() + ": the query has no answer yet; to wait for one, use a client that supports waiting queries"
}

// Unwrap returns ErrQuery.
func (e *NotYetError) Unwrap() error { return ErrQuery }

// ReturnedError means that a server has stopped serving a waiting query, which the caller may send again. It has the code
// and text of its Cause. Only callers in the server's process see this type.
type ReturnedError struct {
	Cause error
	Index raft.Index // the last entry of the newest state that the query has read
}

// Error implements error.
func (e *ReturnedError) Error() string { return e.Cause.Error() }

// Unwrap returns the cause.
func (e *ReturnedError) Unwrap() error { return e.Cause }

// ResumeAfter returns the consistency with which to repeat a query that has failed with err. After a ReturnedError it
// sets MinIndex, so that the retry cannot read an older state than the failed attempt. Linearizable and Lease already
// guarantee that, and are returned unchanged.
func ResumeAfter(c raft.Consistency, err error) raft.Consistency {
	if returned, ok := errors.AsType[*ReturnedError](err); ok && (c.Level == raft.Stale || c.Level == raft.Bounded) {
		c.Level, c.MinIndex = raft.Bounded, max(c.MinIndex, returned.Index, 1)
	}
	return c
}

// WaiterWeight returns how many units a waiting query counts towards the limit on waiting queries. One unit is about 1
// KiB of memory.
func WaiterWeight(queryBytes, topics int) int { return 1 + queryBytes/1024 + topics/8 }
