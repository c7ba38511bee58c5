package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// orderTransfer begins to hand leadership over, or joins the transfer to the same server that is under way.
func (r *replica) orderTransfer(now time.Duration, o order) {
	if len(r.orders.awaiting) < ordersMax && r.awaits(now, o) || r.refuseUnready(o) {
		return
	}
	self := r.shared.identity.Server
	err := r.node.TransferLeadership(now, o.to)
	switch {
	case len(r.orders.transfers) >= ordersMax:
		err = fmt.Errorf("%w: too many callers (%d) are already waiting for a leadership transfer in this group", ErrBusy, ordersMax)
	case err == nil:
		r.orders.to = o.to
	case errors.Is(err, raft.ErrTransferOpen) && len(r.orders.transfers) > 0 && (o.kind == orderStepDown || r.orders.to == o.to):
		err = nil
	case errors.Is(err, raft.ErrTransferTarget) && o.kind == orderStepDown:
		// Nobody can take over. What was asked for is that this server does not lead.
		if err = r.node.StepDown(now); err == nil {
			r.answer(o.done, nil, nil)
			return
		}
	case errors.Is(err, raft.ErrTransferTarget) && o.to == self:
		r.answer(o.done, nil, nil) // it leads: asked again after it took over
		return
	}
	if err != nil {
		r.answer(o.done, nil, r.transferRefusal(err))
		return
	}
	r.orders.transfers = append(r.orders.transfers, o)
}

// transferRefusal is what a caller is told of an error of the Node about leadership: nothing was begun.
func (r *replica) transferRefusal(err error) error {
	switch {
	case errors.Is(err, raft.ErrTransferOpen):
		return fmt.Errorf("%w: that transfer will finish within %v; try again afterwards", ErrTransferOpen, r.group.ElectionTimeoutMax)
	case errors.Is(err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: %s", ErrTransferTarget, reasonOf(err))
	}
	return r.refusal(err)
}

// transferEnded answers those who waited for the end of a transfer.
func (r *replica) transferEnded(e *raft.TransferEnded) {
	waited := r.orders.transfers
	r.orders.transfers, r.orders.to = nil, 0
	why := r.transferFailure(e)
	r.event(Event{Kind: EventTransferEnded, Server: e.To, Err: why})
	leads := errors.Is(why, ErrTransferFailed)
	for _, o := range waited {
		switch {
		case why == nil:
			r.gone(o)
		case o.kind == orderStepDown && leads:
			r.orders.retiring = append(r.orders.retiring, o)
		case o.kind == orderStepDown:
			r.answer(o.done, nil, nil) // it leads no more, as was asked for
		default:
			r.answer(o.done, nil, why)
		}
	}
}

// transferFailure is what those who waited are told of a transfer that nobody is known to have followed; nil if leadership was given away.
func (r *replica) transferFailure(e *raft.TransferEnded) error {
	self := r.shared.identity.Server
	switch {
	case e.Err == nil:
		return nil
	case errors.Is(e.Err, raft.ErrTransferUnknown):
		return fmt.Errorf("%w: server %d is not leader any more, and does not know the new leader; check which server is leader before you try again", ErrUnknown, self)
	case errors.Is(e.Err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: no other voter is reachable, and server %d is still leader; check that the other voters are running, then try again",
			ErrTransferFailed, self)
	}
	who := "no server could"
	if e.To != 0 {
		who = fmt.Sprintf("server %d did not", e.To)
	}
	return fmt.Errorf("%w: %s take over within %v, and server %d is still leader; check that the target server is running and has caught up, then try again",
		ErrTransferFailed, who, r.group.ElectionTimeoutMax, self)
}

// gone answers an order by which leadership was to go: it went.
func (r *replica) gone(o order) {
	if o.kind == orderLeave {
		r.orders.leaving = append(r.orders.leaving, o)
		return
	}
	r.answer(o.done, nil, nil)
}

// retire gives leadership up to nobody, for those who asked for it and for whom no successor was found.
func (r *replica) retire(now time.Duration) {
	if len(r.orders.retiring) == 0 {
		return
	}
	waited := r.orders.retiring
	r.orders.retiring = nil
	err := r.node.StepDown(now)
	if errors.Is(err, raft.ErrNotLeader) {
		err = nil // gone already
	}
	for _, o := range waited {
		r.answer(o.done, nil, err)
	}
}

// awaits keeps an order by which leadership would go to a server that could answer nobody yet, while this one can. It
// is looked at again in each turn until a successor is ready, and at the latest when its patience has ended: by then
// the order has to do with what there is.
func (r *replica) awaits(now time.Duration, o order) bool {
	id, ready := r.node.Successor(o.to)
	if id == 0 || ready || !r.node.Answers() {
		return false
	}
	if o.by == 0 {
		if o.patience == 0 {
			o.patience = r.group.ElectionTimeoutMax
		}
		o.by = now + o.patience
	}
	if now >= o.by {
		return false
	}
	r.orders.awaiting = append(r.orders.awaiting, o)
	return true
}

// resumeOrders looks again at the orders that wait for a successor.
func (r *replica) resumeOrders(now time.Duration) {
	waited := r.orders.awaiting
	r.orders.awaiting = nil
	for _, o := range waited {
		if o.kind == orderLeave {
			r.orderLeave(now, o)
		} else {
			r.orderTransfer(now, o)
		}
	}
}

// refuseUnready refuses a transfer to a server that was to become ready and has not: nothing was begun. Who gives
// leadership up, or ends, is served by the best there is.
func (r *replica) refuseUnready(o order) bool {
	id, ready := r.node.Successor(o.to)
	if o.kind != orderTransfer || id == 0 || ready || !r.node.Answers() {
		return false
	}
	r.answer(o.done, nil, fmt.Errorf("%w: server %d is still executing its log, so it cannot answer clients; "+
		"server %d stays leader; try again when server %d has caught up", ErrTransferFailed, id, r.shared.identity.Server, id))
	return true
}

// orderLeave hands leadership over because the server is to end, or joins the transfer that is under way. Where this
// server does not lead, or nobody can take over, there is nothing to wait for.
func (r *replica) orderLeave(now time.Duration, o order) {
	if r.awaits(now, o) {
		return
	}
	if err := r.node.TransferLeadership(now, 0); err != nil && !errors.Is(err, raft.ErrTransferOpen) {
		r.answer(o.done, nil, r.transferRefusal(err))
		return
	}
	o.by = now + 2*r.group.ElectionTimeoutMax
	r.orders.transfers = append(r.orders.transfers, o)
}

// answerLeaving answers who waits to end once a later term has begun: when it is known who leads in it, because clients
// are sent there, and because the vote of this server has then done its work; and when what was committed under it has
// been answered. Without a majority nobody will lead, so it waits no longer than two election timeouts.
func (r *replica) answerLeaving() {
	settled := r.leader != 0 && r.waitersHead == len(r.waiters)
	waited := r.orders.leaving
	r.orders.leaving = nil
	for _, o := range waited {
		if settled || r.now >= o.by {
			r.answer(o.done, nil, nil)
		} else {
			r.orders.leaving = append(r.orders.leaving, o)
		}
	}
}
