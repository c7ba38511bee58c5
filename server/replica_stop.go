package server

import (
	"errors"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// fail stops the replica for good. The turn goes on to its end, where everybody who waits is answered.
func (r *replica) fail(why error) {
	if r.fence == nil && why != nil {
		r.fence = why
	}
}

// failStore stops the replica, and every other one on the same store.
func (r *replica) failStore(why error) {
	if r.fence == nil {
		r.work.StoreFailed = true
	}
	r.fail(why)
}

// failIfDamaged stops every replica on the store if an error says that acknowledged data is damaged.
func (r *replica) failIfDamaged(err error) {
	if errors.Is(err, persistentlog.ErrDamaged) {
		r.failStore(err)
	}
}

// failRead stops the replica, and if acknowledged data is damaged every other one on the same store.
func (r *replica) failRead(why error) {
	r.failIfDamaged(why)
	r.fail(why)
}

// stopped ends a turn of a replica that has stopped: nothing leaves it any more, and everybody is answered.
func (r *replica) stopped() *work {
	why := apply.StoppedError(r.fence)
	clear(r.work.Sends)
	r.work.Sends = r.work.Sends[:0]
	for _, j := range r.work.Jobs {
		if a, ok := j.(*applyJob); ok {
			r.countQueued(-a.bytes) // it will not be given back
		}
		j.Drop(why)
	}
	clear(r.work.Jobs)
	r.work.Jobs = r.work.Jobs[:0]
	r.work.Deadline = raft.Never
	if r.ended {
		// Everybody was told, also where the turn never came to forgetting what the one before had said.
		r.work.Fenced, r.work.StoreFailed = nil, false
		return &r.work
	}
	r.ended = true
	r.cancelJobs(why)
	r.clearOversized()
	r.hangEnded()
	r.work.Fenced = r.fence
	r.event(Event{Kind: EventFenced, Err: r.fence})
	r.waiters = append(r.waiters, r.fresh...)
	r.fresh = nil
	for _, w := range r.waiters[r.waitersHead:] {
		r.answer(w.Done, nil, apply.UnknownError(why))
	}
	r.waiters, r.waitersHead = nil, 0
	for _, list := range [][]readBatch{r.reads, r.decided} {
		for i := range list {
			r.answerBatch(&list[i], why)
		}
	}
	r.reads, r.decided, r.held = nil, nil, nil
	r.answerSnapshots(why)
	r.stopOrders(why)
	r.dropParked(why)
	if r.fetch != nil {
		r.fetch.Cancel()
	}
	r.countOwn(-r.ownBytes)
	r.tail.reset(r.tail.next, r.tail.chain)
	r.shared.tails.replicas.Add(-1)
	return &r.work
}

// refuseAll answers what arrived at a replica that has stopped. None of it was appended.
func (r *replica) refuseAll(in *inputs) {
	why := apply.StoppedError(r.fence)
	for i := range in.proposals {
		r.answer(in.proposals[i].done, nil, why)
	}
	in.proposed, in.asked = len(in.proposals), true
	for i := range in.queries {
		r.answer(in.queries[i].done, nil, why)
	}
	for ; in.ordered < len(in.orders); in.ordered++ {
		r.answer(in.orders[in.ordered].done, nil, why)
	}
	for _, done := range in.snapshots {
		r.answer(done, nil, why)
	}
}
