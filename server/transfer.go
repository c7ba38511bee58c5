package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// startTransfer begins to hand leadership over, or joins the transfer to the same server that is under way.
func (r *replica) startTransfer(now time.Duration, o adminRequest) {
	if len(r.admin.awaitingSuccessor) < adminRequestsMax && r.deferUntilSuccessorReady(now, o) || r.refuseUnreadyTarget(o) {
		return
	}
	self := r.shared.identity.Server
	err := r.node.TransferLeadership(now, o.target)
	switch {
	case len(r.admin.transfers) >= adminRequestsMax:
		err = fmt.Errorf("%w: too many callers (%d) are already waiting for a leadership transfer in this group", ErrBusy, adminRequestsMax)
	case err == nil:
		r.admin.transferTarget = o.target
	case errors.Is(err, raft.ErrTransferOpen) && len(r.admin.transfers) > 0 && (o.kind == adminStepDown || r.admin.transferTarget == o.target):
		err = nil
	case errors.Is(err, raft.ErrTransferTarget) && o.kind == adminStepDown:
		// Nobody can take over. What was asked for is that this server does not lead.
		if err = r.node.StepDown(now); err == nil {
			r.answer(o.done, nil, nil)
			return
		}
	case errors.Is(err, raft.ErrTransferTarget) && o.target == self:
		r.answer(o.done, nil, nil) // it leads: asked again after it took over
		return
	}
	if err != nil {
		r.answer(o.done, nil, r.translateTransferError(err))
		return
	}
	r.admin.transfers = append(r.admin.transfers, o)
}

// translateTransferError is what a caller is told of an error of the Node about leadership: nothing was begun.
func (r *replica) translateTransferError(err error) error {
	switch {
	case errors.Is(err, raft.ErrTransferOpen):
		return fmt.Errorf("%w: that transfer will finish within %v; try again afterwards", ErrTransferOpen, r.group.ElectionTimeoutMax)
	case errors.Is(err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: %s", ErrTransferTarget, refusalReason(err))
	}
	return r.translateNodeError(err)
}

// finishTransfer answers those who waited for the end of a transfer.
func (r *replica) finishTransfer(e *raft.TransferEnded) {
	waited := r.admin.transfers
	r.admin.transfers, r.admin.transferTarget = nil, 0
	why := r.transferError(e)
	r.emitEvent(Event{Kind: EventTransferEnded, Server: e.To, Err: why})
	leads := errors.Is(why, ErrTransferFailed)
	for _, o := range waited {
		switch {
		case why == nil:
			r.completeStepDown(o)
		case o.kind == adminStepDown && leads:
			r.admin.stepDowns = append(r.admin.stepDowns, o)
		case o.kind == adminStepDown:
			r.answer(o.done, nil, nil) // it leads no more, as was asked for
		default:
			r.answer(o.done, nil, why)
		}
	}
}

// transferError is what those who waited are told of a transfer that nobody is known to have followed; nil if leadership was given away.
func (r *replica) transferError(e *raft.TransferEnded) error {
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

// completeStepDown answers an order by which leadership was to go: it went.
func (r *replica) completeStepDown(o adminRequest) {
	if o.kind == adminShutdown {
		r.admin.awaitingLeader = append(r.admin.awaitingLeader, o)
		return
	}
	r.answer(o.done, nil, nil)
}

// runStepDowns gives leadership up to nobody, for those who asked for it and for whom no successor was found.
func (r *replica) runStepDowns(now time.Duration) {
	if len(r.admin.stepDowns) == 0 {
		return
	}
	waited := r.admin.stepDowns
	r.admin.stepDowns = nil
	err := r.node.StepDown(now)
	if errors.Is(err, raft.ErrNotLeader) {
		err = nil // gone already
	}
	for _, o := range waited {
		r.answer(o.done, nil, err)
	}
}

// deferUntilSuccessorReady keeps an order by which leadership would go to a server that could answer nobody yet, while this one can. It
// is looked at again in each turn until a successor is ready, and at the latest when its patience has ended: by then
// the order has to do with what there is.
func (r *replica) deferUntilSuccessorReady(now time.Duration, o adminRequest) bool {
	id, ready := r.node.Successor(o.target)
	if id == 0 || ready || !r.node.Answers() {
		return false
	}
	if o.deadline == 0 {
		if o.successorTimeout == 0 {
			o.successorTimeout = r.group.ElectionTimeoutMax
		}
		o.deadline = now + o.successorTimeout
	}
	if now >= o.deadline {
		return false
	}
	r.admin.awaitingSuccessor = append(r.admin.awaitingSuccessor, o)
	return true
}

// retryDeferredTransfers looks again at the orders that wait for a successor.
func (r *replica) retryDeferredTransfers(now time.Duration) {
	waited := r.admin.awaitingSuccessor
	r.admin.awaitingSuccessor = nil
	for _, o := range waited {
		if o.kind == adminShutdown {
			r.startShutdownTransfer(now, o)
		} else {
			r.startTransfer(now, o)
		}
	}
}

// refuseUnreadyTarget refuses a transfer to a server that was to become ready and has not: nothing was begun. Who gives
// leadership up, or ends, is served by the best there is.
func (r *replica) refuseUnreadyTarget(o adminRequest) bool {
	id, ready := r.node.Successor(o.target)
	if o.kind != adminTransfer || id == 0 || ready || !r.node.Answers() {
		return false
	}
	r.answer(o.done, nil, fmt.Errorf("%w: server %d is still executing its log, so it cannot answer clients; "+
		"server %d stays leader; try again when server %d has caught up", ErrTransferFailed, id, r.shared.identity.Server, id))
	return true
}

// startShutdownTransfer hands leadership over because the server is to end, or joins the transfer that is under way. Where this
// server does not lead, or nobody can take over, there is nothing to wait for.
func (r *replica) startShutdownTransfer(now time.Duration, o adminRequest) {
	if r.deferUntilSuccessorReady(now, o) {
		return
	}
	if err := r.node.TransferLeadership(now, 0); err != nil && !errors.Is(err, raft.ErrTransferOpen) {
		r.answer(o.done, nil, r.translateTransferError(err))
		return
	}
	o.deadline = now + 2*r.group.ElectionTimeoutMax
	r.admin.transfers = append(r.admin.transfers, o)
}

// finishShutdownTransfers answers who waits to end once a later term has begun: when it is known who leads in it, because clients
// are sent there, and because the vote of this server has then done its work; and when what was committed under it has
// been answered. Without a majority nobody will lead, so it waits no longer than two election timeouts.
func (r *replica) finishShutdownTransfers() {
	settled := r.leader != 0 && r.waitersHead == len(r.waiters)
	waited := r.admin.awaitingLeader
	r.admin.awaitingLeader = nil
	for _, o := range waited {
		if settled || r.now >= o.deadline {
			r.answer(o.done, nil, nil)
		} else {
			r.admin.awaitingLeader = append(r.admin.awaitingLeader, o)
		}
	}
}
