package replica

import (
	"fmt"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Completion receives the outcome of a call. It is the same type as server.Completion, which has the rules.
type Completion = interface {
	Complete(result []byte, err error)
}

// answer completes a call from within a turn. If the Completion panics, the replica stops at the end of the turn, and
// the remaining calls are still completed.
func (r *Replica) answer(done Completion, result []byte, err error) {
	var recovered error
	defer func() { r.fail(recovered) }()
	defer panics.Recover(func() string { return "a Completion" }, &recovered)
	done.Complete(result, err)
}

// sendAnswer is like answer, for an answer that was withheld.
func (r *Replica) sendAnswer(answer *apply.Answer) {
	var recovered error
	defer func() { r.fail(recovered) }()
	defer panics.Recover(func() string { return "a Completion" }, &recovered)
	answer.Send()
}

// claimAnswer reports whether the caller is the first to claim a query, and must therefore complete it.
func claimAnswer(taken *uint32) bool { return atomic.CompareAndSwapUint32(taken, 0, 1) }

// errUnknownHung is the outcome of the proposals that wait for a hung state machine after its server has stepped down.
var errUnknownHung = fmt.Errorf("%w: this server's state machine is unresponsive, and the server is no longer the leader", wire.ErrUnknown)

// Proposal has the fields of server.Proposal, which describes them. Each type converts to the other.
type Proposal struct {
	Group    raft.GroupID
	Kind     raft.Kind
	Session  uint64
	Sequence uint64
	Floor    uint64
	Keep     bool
	Command  []byte
	Term     raft.Term
}
