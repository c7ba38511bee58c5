package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// startTransfer starts a leadership transfer, or joins a running transfer to the same server.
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
		// No server can take over, but the caller only asked this server to stop leading.
		if err = r.node.StepDown(now); err == nil {
			r.answer(o.done, nil, nil)
			return
		}
	case errors.Is(err, raft.ErrTransferTarget) && o.target == self:
		r.answer(o.done, nil, nil) // this server is the target and already leads, so the request is a retry
		return
	}
	if err != nil {
		r.answer(o.done, nil, r.translateTransferError(err))
		return
	}
	r.admin.transfers = append(r.admin.transfers, o)
}

// translateTransferError converts the Node's refusal of a transfer into this package's error. The transfer has not
// started.
func (r *replica) translateTransferError(err error) error {
	switch {
	case errors.Is(err, raft.ErrTransferOpen):
		return fmt.Errorf("%w: that transfer will finish within %v; try again afterwards", ErrTransferOpen, r.group.ElectionTimeoutMax)
	case errors.Is(err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: %s", ErrTransferTarget, refusalReason(err))
	}
	return r.translateNodeError(err)
}

// finishTransfer completes the requests that waited for the end of a transfer.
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
			r.answer(o.done, nil, nil) // this server no longer leads, which is all that the caller asked for
		default:
			r.answer(o.done, nil, why)
		}
	}
}

// transferError returns the error for a transfer that failed or whose outcome is unknown, or nil after a success.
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
	subject := "no server could"
	if e.To != 0 {
		subject = fmt.Sprintf("server %d did not", e.To)
	}
	return fmt.Errorf("%w: %s take over within %v, and server %d is still leader; check that the target server is running and has caught up, then try again",
		ErrTransferFailed, subject, r.group.ElectionTimeoutMax, self)
}

// completeStepDown completes a transfer or step-down request after this server has stopped leading. A request from
// Close keeps waiting for the next leader.
func (r *replica) completeStepDown(o adminRequest) {
	if o.kind == adminShutdown {
		r.admin.awaitingLeader = append(r.admin.awaitingLeader, o)
		return
	}
	r.answer(o.done, nil, nil)
}

// runStepDowns steps down without a successor, for step-down requests whose transfer has failed.
func (r *replica) runStepDowns(now time.Duration) {
	if len(r.admin.stepDowns) == 0 {
		return
	}
	waited := r.admin.stepDowns
	r.admin.stepDowns = nil
	err := r.node.StepDown(now)
	if errors.Is(err, raft.ErrNotLeader) {
		err = nil // this server has already stepped down
	}
	for _, o := range waited {
		r.answer(o.done, nil, err)
	}
}

// deferUntilSuccessorReady defers a request if the successor cannot serve clients yet, but this server can. Each turn
// retries the request. After successorTimeout it is no longer deferred, even if the successor is still not ready.
func (r *replica) deferUntilSuccessorReady(now time.Duration, o adminRequest) bool {
	id, ready := r.node.Successor(o.target)
	if id == 0 || ready || !r.node.CanServe() {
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

// retryDeferredTransfers retries the requests that wait for a ready successor.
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

// refuseUnreadyTarget refuses a transfer whose target is still not ready, and reports whether it did. Step-downs and
// shutdowns are never refused for this reason: they use the best voter available.
func (r *replica) refuseUnreadyTarget(o adminRequest) bool {
	id, ready := r.node.Successor(o.target)
	if o.kind != adminTransfer || id == 0 || ready || !r.node.CanServe() {
		return false
	}
	r.answer(o.done, nil, fmt.Errorf("%w: server %d is still executing its log or is quarantined, so it cannot answer clients; "+
		"server %d stays leader; try again when `oarlock member wait` reports server %d as ready", ErrTransferFailed, id, r.shared.identity.Server, id))
	return true
}

// startShutdownTransfer starts a leadership transfer for Close, or joins a running one. The request completes at once
// if this server does not lead or no other server can take over.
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

// finishShutdownTransfers lets Close continue once the next leader is known and all committed proposals are dispatched.
// Knowing the leader means that clients can be redirected, and that this server's vote is no longer needed. Without a
// majority no leader is elected, so the wait ends after two election timeouts.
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
