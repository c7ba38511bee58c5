package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// fail stops the replica permanently. The current turn continues, and fails all pending calls at its end.
func (r *Replica) fail(why error) {
	if r.stopErr == nil && why != nil {
		r.stopErr = why
	}
}

// failStore stops the replica and all other replicas that use the same store.
func (r *Replica) failStore(why error) {
	if r.stopErr == nil {
		r.work.StoreFailed = true
	}
	r.fail(why)
}

// failIfDamaged stops every replica on the store if an error says that acknowledged data is damaged.
func (r *Replica) failIfDamaged(err error) {
	if errors.Is(err, persistentlog.ErrDamaged) {
		r.failStore(err)
	}
}

// failRead stops the replica after a failed read. If acknowledged data is damaged, it stops all replicas of the store.
func (r *Replica) failRead(why error) {
	r.failIfDamaged(why)
	r.fail(why)
}

// turnWithRecover calls Turn. A panic there is a bug in oarlock or in a plug-in. It stops the replica but not the
// process, and all unanswered calls fail with ErrUnknown.
func (r *Replica) turnWithRecover(now time.Duration, in *Inputs) (w *Work) {
	defer func() {
		if recovered := recover(); recovered != nil {
			err := fmt.Errorf("group %d: %w", r.group.ID, panics.NewError(recovered))
			r.fail(err)
			in.failUnhandled(apply.UnknownError(apply.StoppedError(err)))
			w = r.finishStoppedTurn()
		}
	}()
	return r.Turn(now, in)
}

// finishStoppedTurn ends a turn of a stopped replica. It discards the turn's messages and jobs, cancels running jobs,
// and fails all pending calls.
func (r *Replica) finishStoppedTurn() *Work {
	why := apply.StoppedError(r.stopErr)
	clear(r.work.Sends)
	r.work.Sends = r.work.Sends[:0]
	for _, j := range r.work.Jobs {
		if a, ok := j.(*ApplyJob); ok {
			r.addUnappliedBytes(-a.bytes) // execution.finishJob never sees this job
		}
		j.Drop(why)
	}
	clear(r.work.Jobs)
	r.work.Jobs = r.work.Jobs[:0]
	r.work.Deadline = raft.Never
	if r.stopReported {
		// An earlier turn has already reported the stop, so clear these fields. They may still be set if this turn panicked
		// before resetting them.
		r.work.Fenced, r.work.StoreFailed = nil, false
		return &r.work
	}
	r.stopReported = true
	r.cancelJobs(why)
	r.work.Fenced = r.stopErr
	r.emitEvent(Event{Kind: EventFenced, Err: r.stopErr})
	for _, p := range r.parts {
		p.stop(why)
	}
	r.tail.Reset(raft.Mark{Index: r.tail.Next - 1}, r.tail.Chain)
	return &r.work
}

// refuseInputs fails the requests that arrive at a stopped or suspended replica. None of them has been appended.
func (r *Replica) refuseInputs(in *Inputs, why error) {
	for i := range in.proposals {
		r.answer(in.proposals[i].done, nil, why)
	}
	in.proposalsHandled, in.queriesHandled = len(in.proposals), true
	for i := range in.queries {
		r.answer(in.queries[i].Done, nil, why)
	}
	for ; in.adminHandled < len(in.adminRequests); in.adminHandled++ {
		r.answer(in.adminRequests[in.adminHandled].done, nil, why)
	}
	for _, done := range in.snapshots {
		r.answer(done, nil, why)
	}
}
