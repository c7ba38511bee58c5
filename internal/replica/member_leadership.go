package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// leadershipTransfers holds the requests to transfer leadership or step down, grouped by the event that they wait for.
type leadershipTransfers struct {
	basePart
	awaitingSuccessor []adminRequest // requests that will start once a successor can serve clients
	running           []adminRequest // requests that wait for the transfer to target to end
	target            raft.ServerID
	stepDowns         []adminRequest // requests whose transfer failed; the leader steps down in the next turn
	awaitingLeader    []adminRequest // shutdown requests that wait until the next leader is known
}

// start starts a leadership transfer, or joins a running transfer to the same server.
func (t *leadershipTransfers) start(now time.Duration, o adminRequest) {
	r := t.r
	mayDefer := len(t.awaitingSuccessor) < adminRequestsMax
	if mayDefer && t.deferUntilSuccessorReady(now, o) {
		return
	}
	if t.refuseUnreadyTarget(o) {
		return
	}
	self := r.shared.identity.Server
	err := r.node.TransferLeadership(now, o.target)
	// A step-down may join a transfer to any server.
	mayJoin := o.kind == adminStepDown || t.target == o.target
	switch {
	case len(t.running) >= adminRequestsMax:
		err = fmt.Errorf("%w: too many callers (%d) are already waiting for a leadership transfer in this group", wire.ErrBusy, adminRequestsMax)
	case err == nil:
		t.target = o.target
	case errors.Is(err, raft.ErrTransferOpen) && len(t.running) > 0 && mayJoin:
		err = nil
	case errors.Is(err, raft.ErrTransferTarget) && o.kind == adminStepDown:
		// No server can take over. Step down anyway, because the caller only asked this server to stop leading.
		if err = r.node.StepDown(now); err == nil {
			r.answer(o.done, nil, nil)
			return
		}
	case errors.Is(err, raft.ErrChangeEarly) && mayDefer:
		if t.deferRequest(now, o) {
			return // a new leader waits for the successor's first answer
		}
	case errors.Is(err, raft.ErrTransferTarget) && o.target == self:
		r.answer(o.done, nil, nil) // this server is the target and already leads, so the request is a retry
		return
	}
	if err != nil {
		r.answer(o.done, nil, t.translateError(err))
		return
	}
	t.running = append(t.running, o)
}

// translateError converts the Node's refusal of a transfer into this package's error. The transfer has not
// started.
func (t *leadershipTransfers) translateError(err error) error {
	switch {
	case errors.Is(err, raft.ErrTransferOpen):
		return fmt.Errorf("%w: that transfer will finish within %v; try again afterwards", wire.ErrTransferOpen, t.r.timeoutMax())
	case errors.Is(err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: %s", wire.ErrTransferTarget, refusalReason(err))
	}
	return t.r.translateNodeError(err)
}

// finish completes the requests that waited for the end of a transfer.
func (t *leadershipTransfers) finish(e *raft.TransferEnded) {
	waited := t.running
	t.running, t.target = nil, 0
	why := t.transferError(e)
	t.r.emitEvent(Event{Kind: EventTransferEnded, Server: e.To, Err: why})
	leads := errors.Is(why, wire.ErrTransferFailed)
	for _, o := range waited {
		switch {
		case why == nil:
			t.completeStepDown(o)
		case o.kind == adminStepDown && leads:
			t.stepDowns = append(t.stepDowns, o)
		case o.kind == adminStepDown:
			t.r.answer(o.done, nil, nil) // this server no longer leads, which is all that the caller asked for
		default:
			t.r.answer(o.done, nil, why)
		}
	}
}

// transferError returns the error for a transfer that failed or whose outcome is unknown, or nil after a success.
func (t *leadershipTransfers) transferError(e *raft.TransferEnded) error {
	self := t.r.shared.identity.Server
	switch {
	case e.Err == nil:
		return nil
	case errors.Is(e.Err, raft.ErrTransferUnknown):
		return fmt.Errorf("%w: server %d is not leader any more, and does not know the new leader; check which server is leader before you try again", wire.ErrUnknown, self)
	case errors.Is(e.Err, raft.ErrTransferTarget):
		return fmt.Errorf("%w: no other voter is reachable, and server %d is still leader; check that the other voters are running, then try again",
			wire.ErrTransferFailed, self)
	}
	subject := "no server could"
	if e.To != 0 {
		subject = fmt.Sprintf("server %d did not", e.To)
	}
	return fmt.Errorf("%w: %s take over within %v, and server %d is still leader; check that the target server is running and has caught up, then try again",
		wire.ErrTransferFailed, subject, t.r.timeoutMax(), self)
}

// completeStepDown completes a transfer or step-down request after this server has stopped leading. A request from
// Close keeps waiting for the next leader.
func (t *leadershipTransfers) completeStepDown(o adminRequest) {
	if o.kind == adminShutdown {
		t.awaitingLeader = append(t.awaitingLeader, o)
		return
	}
	t.r.answer(o.done, nil, nil)
}

// runStepDowns steps down without a successor, for step-down requests whose transfer has failed.
func (t *leadershipTransfers) runStepDowns(now time.Duration) {
	if len(t.stepDowns) == 0 {
		return
	}
	waited := t.stepDowns
	t.stepDowns = nil
	err := t.r.node.StepDown(now)
	if errors.Is(err, raft.ErrNotLeader) {
		err = nil // this server has already stepped down
	}
	for _, o := range waited {
		t.r.answer(o.done, nil, err)
	}
}

// deferUntilSuccessorReady defers a request if the successor cannot serve clients yet, but this server can.
func (t *leadershipTransfers) deferUntilSuccessorReady(now time.Duration, o adminRequest) bool {
	id, ready := t.r.node.Successor(o.target)
	isUnready := id != 0 && !ready
	if !isUnready || !t.r.node.CanServe() {
		return false
	}
	return t.deferRequest(now, o)
}

// deferRequest lets the next turn retry a request. It returns false if the request has waited for its successorTimeout.
func (t *leadershipTransfers) deferRequest(now time.Duration, o adminRequest) bool {
	if o.deadline == 0 {
		if o.successorTimeout == 0 {
			o.successorTimeout = t.r.timeoutMax()
		}
		o.deadline = now + o.successorTimeout
	}
	if now >= o.deadline {
		return false
	}
	t.awaitingSuccessor = append(t.awaitingSuccessor, o)
	return true
}

// retryDeferred retries the requests that wait for a ready successor.
func (t *leadershipTransfers) retryDeferred(now time.Duration) {
	waited := t.awaitingSuccessor
	t.awaitingSuccessor = nil
	for _, o := range waited {
		if o.kind == adminShutdown {
			t.startForShutdown(now, o)
		} else {
			t.start(now, o)
		}
	}
}

// refuseUnreadyTarget refuses a transfer whose target is still not ready, and reports whether it did. Step-downs and
// shutdowns are never refused for this reason: they use the best voter available.
func (t *leadershipTransfers) refuseUnreadyTarget(o adminRequest) bool {
	r := t.r
	id, ready := r.node.Successor(o.target)
	isUnready := id != 0 && !ready
	// If this server cannot serve clients either, the transfer loses nothing.
	wouldStopService := isUnready && r.node.CanServe()
	if o.kind != adminTransfer || !wouldStopService {
		return false
	}
	r.answer(o.done, nil, fmt.Errorf("%w: server %d is still executing its log or is quarantined, so it cannot answer clients; "+
		"server %d stays leader; try again when `oarlock member wait` reports server %d as ready", wire.ErrTransferFailed, id, r.shared.identity.Server, id))
	return true
}

// startForShutdown starts a leadership transfer for Close, or joins a running one. The request completes at once
// if this server does not lead or no other server can take over.
func (t *leadershipTransfers) startForShutdown(now time.Duration, o adminRequest) {
	if t.deferUntilSuccessorReady(now, o) {
		return
	}
	if err := t.r.node.TransferLeadership(now, 0); err != nil && !errors.Is(err, raft.ErrTransferOpen) {
		t.r.answer(o.done, nil, t.translateError(err))
		return
	}
	o.deadline = now + 2*t.r.timeoutMax()
	t.running = append(t.running, o)
}

// turn lets Close continue once the next leader is known and all committed proposals are dispatched.
// Knowing the leader means that clients can be redirected, and that this server's vote is no longer needed. Without a
// majority no leader is elected, so the wait ends after two election timeouts.
func (t *leadershipTransfers) turn(now time.Duration) {
	settled := t.r.leader != 0 && !t.r.inflight.hasWaiters() && !t.r.answers.isPending()
	waited := t.awaitingLeader
	t.awaitingLeader = nil
	for _, o := range waited {
		if settled || now >= o.deadline {
			t.r.answer(o.done, nil, nil)
		} else {
			t.awaitingLeader = append(t.awaitingLeader, o)
		}
	}
}

// endDeferred resolves the requests that have not started, after this server has lost leadership.
func (t *leadershipTransfers) endDeferred() {
	for _, o := range t.awaitingSuccessor {
		if o.kind == adminTransfer { // Refuse it, because the new leader may not be the requested target.
			t.r.answer(o.done, nil, t.r.notLeaderError())
		} else {
			t.completeStepDown(o)
		}
	}
	t.awaitingSuccessor = nil
}

// endRunning completes the requests that have started, after this server has lost leadership.
func (t *leadershipTransfers) endRunning() {
	for _, o := range slices.Concat(t.running, t.stepDowns) {
		t.completeStepDown(o)
	}
	t.running, t.stepDowns = nil, nil
}

func (t *leadershipTransfers) deadline() time.Duration {
	if len(t.stepDowns) > 0 {
		return t.r.now
	}
	at := raft.Never
	for i := range t.awaitingSuccessor {
		at = min(at, t.awaitingSuccessor[i].deadline)
	}
	for i := range t.awaitingLeader {
		at = min(at, t.awaitingLeader[i].deadline)
	}
	return at
}

func (t *leadershipTransfers) hasOpenWork() bool {
	return len(t.running)+len(t.stepDowns)+len(t.awaitingSuccessor) > 0
}

func (t *leadershipTransfers) stop(why error) {
	for _, o := range slices.Concat(t.running, t.stepDowns, t.awaitingLeader, t.awaitingSuccessor) {
		t.r.answer(o.done, nil, apply.UnknownError(why))
	}
	*t = leadershipTransfers{basePart: t.basePart}
}
