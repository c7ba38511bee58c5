package wire

import (
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
)

// LocalServer is implemented by a connection to a server in the same process. A client passes its proposals to the
// server as values, and sends all other requests over the connection (design/clients.md#local-path).
type LocalServer interface {
	// Enqueue queues a proposal as if it had arrived over the connection. Call it only after the server has answered a
	// request on that connection. It never blocks, and calls done exactly once, possibly before it returns. If the
	// returned LocalTurn is not nil, the caller must call one of its methods.
	Enqueue(p LocalProposal, done LocalCompletion) LocalTurn
	// Hint adds the leader's client address to an error that a LocalCompletion has received.
	Hint(err error) error
}

// LocalProposal is a propose request. Command must not change until the proposal is complete.
type LocalProposal struct {
	Group                    raft.GroupID
	Session, Sequence, Floor uint64
	Command                  []byte
}

// LocalCompletion receives the outcome of a LocalProposal, as a server.IndexCompletion does.
type LocalCompletion interface {
	Complete(result []byte, err error)
	CompleteAt(index raft.Index, result []byte, err error)
	MarkIndexInexact()
}

// LocalTurn starts the turn (one iteration of the replica's event loop) that processes an enqueued proposal.
type LocalTurn interface {
	// Schedule arranges for another goroutine to run the turn. It never blocks.
	Schedule()
	// RunForBlockedCaller is like Schedule, but may run the turn on the calling goroutine. The caller must hold no
	// lock, and must not be inside a Completion callback.
	RunForBlockedCaller()
}

// Caller identifies the client that has sent a query. It stays valid after the response. The zero value never leaves.
type Caller struct {
	Connection *Departures
	ID         uint32
}

// Departures tells which requests of one connection nobody waits for.
type Departures struct {
	Any atomic.Bool          // false until the first one, so that ordinary queries take no lock
	Has func(id uint32) bool // safe for concurrent use
}

// HasLeft reports whether the client has cancelled the request, or can no longer receive the response.
func (c Caller) HasLeft() bool {
	return c.Connection != nil && c.Connection.Any.Load() && c.Connection.Has(c.ID)
}
