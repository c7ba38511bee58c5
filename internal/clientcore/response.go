package clientcore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Received delivers a server's response to the core. The core does not retain r, but Done.Result may share memory with
// r.
func (c *Core) Received(now time.Duration, conn ConnID, r *wire.ClientResponse) {
	c.beginEvent(now)
	l := c.findLink(conn)
	if l == nil || c.closed {
		return
	}
	l.noteActivity(c.now)
	if r.Notification {
		why := r.Err
		if why == nil {
			why = wire.ErrMalformed
		}
		c.abortLink(l, why)
		c.sendPending()
		return
	}
	l.unanswered--
	// A cancelled call is no longer in callsByID, so its response is ignored.
	if k := l.callsByID.find(r.ID); k != nil {
		if r.Err != nil && k.state == callInFlight && wire.ClassOf(r.Err) == wire.ClassRefused {
			l.route.countRefusedWait(k.sentAt, c.now)
		}
		if k.op.isInternal() {
			c.handleInternalResponse(l, k, r)
		} else {
			c.handleResponse(l, k, r)
		}
	}
	c.sendPending()
}

// abortLink closes a connection and treats it as lost, for example after either side has violated the protocol.
func (c *Core) abortLink(l *link, why error) {
	c.actions.Hangups = append(c.actions.Hangups, l.id)
	c.handleLinkLoss(l, why)
}

func (c *Core) handleResponse(l *link, k *call, r *wire.ClientResponse) {
	if r.Err != nil {
		c.seenIndex = max(c.seenIndex, r.Index) // an error can be the result of an executed request
		switch {
		case k.op == OpPropose:
			c.handleProposalError(l, k, r.Err)
		case k.state == callParked && wire.ClassOf(r.Err) == wire.ClassRefused:
			c.handleReturnedWait(l, k, r.Err)
		case !c.handleNotYet(l, k, r.Err):
			c.handleRequestError(l, k, r.Err)
		}
		return
	}
	result := r.Result
	var exact uint64
	if r.DroppedBytes > 0 && k.op.isIndexed() {
		c.seenIndex = max(c.seenIndex, r.Index)
	}
	if r.DroppedBytes == 0 && k.op.isIndexed() {
		index, indexed, err := r.ClientIndexed()
		if err != nil {
			c.abortLink(l, err)
			return
		}
		if k.op.isQuery() && k.state != callParked && !c.acceptQueryIndex(k, index) {
			return
		}
		c.seenIndex = max(c.seenIndex, index)
		result = indexed
		if !r.ClientInexact() { // Otherwise the command may have been executed at an earlier index.
			exact = uint64(index)
		}
		// Any stray server answers a stale query. The catalog is also read by commands that can save each history.
		if k.consistency.Level != raft.Stale && c.options.Group != wire.CatalogGroup {
			c.guard.Keep(l.hello)
			if c.spares.dialAt == 0 && len(l.hello.SpareServers) > 0 {
				c.spares.dialAt = c.now + c.jitter(firstSpareDelay)
			}
		}
	}
	c.recordSuccess(k)
	if err := remote.CheckResultSize(r, c.options.ResponseBytesMax, k.op.hasEffect()); err != nil {
		c.completeCall(k, nil, err)
		return
	}
	k.resultIndex = exact
	c.completeCall(k, result, nil)
}

// recordSuccess resets the failure counters after a server has served an in-flight call.
func (c *Core) recordSuccess(k *call) {
	retriedFor := k.link.route.retriedFor
	k.link.route.resetFailures()
	if k.asksForOwnView() { // A server that was replaced gives that too, so the other calls may still need a new connection.
		k.link.route.retriedFor = retriedFor
	}
	k.link.idlePings = 0
	if k.op != OpStatus { // a server reports its status even if it can serve nothing else
		k.link.busyFailoverAt, k.link.route.busyFailovers = 0, 0
	}
	k.link.route.activeServedCall = k.link == k.link.route.active
	if k.window != nil {
		k.window.usedAt = max(k.window.usedAt, k.sentAt)
	}
}

// handleRequestError handles an error response to any call other than a proposal. A rejection of an admin request
// applies only to this attempt. An earlier attempt with an unknown outcome may have been executed, and another client
// may have undone it since, so the call then fails with ErrUnknown.
func (c *Core) handleRequestError(l *link, k *call, err error) {
	class := wire.ClassOf(err)
	switch {
	case class == wire.ClassResult || wire.CodeOf(err).Outcome():
		c.recordSuccess(k)
		c.completeCall(k, nil, err)
	case wire.CodeOf(err).Verdict():
		c.recordSuccess(k)
		c.failCall(k, err)
	case class == wire.ClassUsage:
		c.failCall(k, err)
	case class == wire.ClassUnknown && k.isUnsafeToRetry():
		c.completeCall(k, nil, err)
	default:
		k.maybeExecuted = k.maybeExecuted || class == wire.ClassUnknown
		k.lastError = l.route.mostUsefulError(err)
		c.unlinkCall(k)
		if wire.CodeOf(err) == wire.CodeBehind {
			c.doubtHistory(k)
			c.handleBehindError(l, k)
			return
		}
		c.requeue(k)
		c.rerouteAfterError(l, err)
	}
}

// handleProposalError either retries a proposal or completes it as executed, refused or unknown. Once an attempt has an
// unknown outcome (maybeExecuted), the refusal of a later attempt does not prove that the command was not executed.
func (c *Core) handleProposalError(l *link, k *call, err error) {
	class, code := wire.ClassOf(err), wire.CodeOf(err)
	if class == wire.ClassResult {
		c.recordSuccess(k)
		c.completeCall(k, nil, err)
		return
	}
	if class == wire.ClassUnknown {
		k.maybeExecuted = true
	}
	if class == wire.ClassUsage || code.Lasts() {
		c.failCall(k, err)
		return
	}
	if code == wire.CodeSessionExpired && k.window != nil {
		c.handleExpiry(k.session)
	}
	k.lastError = l.route.mostUsefulError(err)
	// Servers detect duplicates only within a session. Without a session, or after it has ended, a command that may
	// have been executed must not be sent again. A command that was only refused is queued again as a new command.
	again := k.window != nil
	if code == wire.CodeSequence && again {
		again = c.handleSequenceError(k)
	}
	switch {
	case again:
		c.unlinkCall(k)
		c.markForResend(k)
	case k.maybeExecuted:
		if class != wire.ClassUnknown {
			err = WithUnknownOutcome(err)
		}
		c.completeCall(k, nil, err)
	default:
		c.unlinkCall(k)
		c.requeue(k)
	}
	if code != wire.CodeSessionExpired {
		c.rerouteAfterError(l, err)
	}
}

// cancellationError returns the error for a cancelled call. It states whether the call may have taken effect, and why
// the last attempt failed.
func (c *Core) cancellationError(k *call, cause error) error {
	outcome, r := wire.ErrNotSent, c.routeOf(k)
	if k.mayHaveHadEffect() {
		outcome = wire.ErrUnknown
	}
	if r.fullError != nil && (k.lastError != nil || !errors.Is(r.lastError, wire.ErrBusy)) { // The other servers only redirect to the full one.
		cause = fmt.Errorf("%w (%s)", cause, r.fullError.Error())
	}
	// The other servers only redirect to a quarantined leader, whose error names the way out.
	hasQuarantinedLeader := wire.KindOf(r.lastError) == wire.KindQuarantined
	redirectHidesCause := hasQuarantinedLeader && wire.CodeOf(k.lastError) == wire.CodeNotLeader
	switch {
	case k.state == callParked:
		return fmt.Errorf("%w: %w (the query had no answer yet)", outcome, cause)
	case r.refusals.noGroup != nil && !c.usesUntriedServer(r) && !k.mayHaveHadEffect() && errors.Is(cause, context.DeadlineExceeded):
		return fmt.Errorf("%w (not every server has answered: %w)", r.refusals.noGroup, cause)
	case k.lastError != nil && !redirectHidesCause && (errors.Is(outcome, wire.ErrUnknown) || wire.ClassOf(k.lastError) == wire.ClassRefused):
		return c.guard.Explain(fmt.Errorf("%w: %w (%w)", outcome, cause, k.lastError))
	case r.lastError != nil:
		return c.guard.Explain(fmt.Errorf("%w: %w (%s)", outcome, cause, r.lastError.Error()))
	case errors.Is(outcome, wire.ErrNotSent) && (r.active == nil || !r.active.ready):
		return fmt.Errorf("%w: %w (no server answered)", wire.ErrNotSent, cause)
	}
	return fmt.Errorf("%w: %w", outcome, cause)
}

// handleSequenceError handles ErrSequence for a sequence number inside the session's window. This happens when the
// session's stored results have reached their size limit, and the server frees results only when the floor (the client's
// lowest pending sequence number) rises.
//
// It returns true if the call must be retried with the same number, because an earlier attempt may still be executed.
// Otherwise it releases the number, so that the floor can pass it. The caller then queues the call for a new number.
func (c *Core) handleSequenceError(k *call) (again bool) {
	if k.maybeExecuted && !k.window.provesRefusal(k) {
		return true
	}
	k.maybeExecuted = false
	k.leaveWindow()
	c.proposalsOutsideWindow++ // the call is still in flight, but no longer in the window
	k.session = 0
	return false
}

// rerouteAfterError pauses the route or moves it to another server, depending on the error. It ignores errors from a link
// that the route no longer uses, and does not extend a running pause. So only the first error of a burst has an effect.
func (c *Core) rerouteAfterError(l *link, err error) {
	r := l.route
	if l != r.active {
		return
	}
	c.recallLoans()
	if wire.CodeOf(err) != wire.CodeNotLeader {
		r.lastError = r.mostUsefulError(err)
	}
	if code := wire.CodeOf(err); code != wire.CodeNoGroup && code.Class() == wire.ClassRefused {
		r.refusals = refusals{} // this server has the group, even if others do not
	}
	switch wire.CodeOf(err) {
	case wire.CodeNotLeader:
		var hint *wire.NotLeaderError
		if !errors.As(err, &hint) {
			hint = new(wire.NotLeaderError)
		}
		c.followRedirect(l, hint)
	case wire.CodeBusy, wire.CodeUnknown, wire.CodeSequence:
		if wire.CodeOf(err) == wire.CodeBusy && l.busyFailoverAt == 0 {
			l.busyFailoverAt = c.now + r.busyWait()
		}
		if c.now >= r.pausedUntil {
			r.pausedUntil = c.now + c.nextRetryDelay(r)
		}
	case wire.CodeNoGroup, wire.CodeCluster, wire.CodeVersion:
		c.handlePermanentRefusal(l, err)
	default:
		c.leaveServer(l)
	}
}

// handleInternalResponse handles the response to a request that the core made for itself.
func (c *Core) handleInternalResponse(l *link, k *call, r *wire.ClientResponse) {
	op, session, sent, losses := k.op, k.session, k.sentAt, k.losses
	c.clearPendingFlag(k)
	c.completeCall(k, nil, nil)
	switch op {
	case opHello:
		if l.ready {
			c.handleMemberRefresh(l, r)
			return
		}
		l.roundTrip = c.now - sent
		if c.isSpare(l) {
			c.handleSpareHello(l, r)
			return
		}
		c.handleHello(l, r)
	case opSessionOpen:
		c.handleSessionOpen(l, r, sent)
	case opSessionKeep:
		c.handleKeepAlive(l, session, sent, r.Err)
	case opPing:
		l.idlePings++
		if l.inFlight.length > 0 { // the server is working on a call instead of refusing it
			l.busyFailoverAt = 0
		}
		l.roundTrip = lowerRoundTrip(l.roundTrip, c.now-sent)
	case opProbeLeader:
		c.handleProbeResponse(l, r.Err)
	case opCheckHistory:
		c.handleHistoryCheck(l, r.Err, losses)
	case opSessionClose: // the response does not matter
	}
}

// clearPendingFlag records that an internal request is no longer in flight, so that it can be sent again.
func (c *Core) clearPendingFlag(k *call) {
	switch k.op {
	case opSessionOpen:
		c.sessionOpening = false
	case opSessionKeep:
		if s := c.findSession(k.session); s != nil {
			s.renewing = false
		}
	case opHello:
		c.refreshPending = false
	}
}

// handleMemberRefresh handles the response to a hello that was sent to refresh the member list.
func (c *Core) handleMemberRefresh(l *link, r *wire.ClientResponse) {
	c.scheduleRefresh()
	var hello wire.ClientHello
	if r.Err != nil || r.ClientValue(&hello) != nil {
		return
	}
	c.guard.Refresh(l.hello, &hello)
	if c.guard.Check(&hello) != nil { // The server or this client has got its history since the first hello.
		if l.route.active == l {
			c.leaveServer(l)
		}
		return
	}
	c.recordHello(l, &hello)
	l.hello.SpareServers, l.hello.Members = hello.SpareServers, hello.Members
	c.updateSpares(&hello)
	if isOutsider(&hello) && l.route.active == l && l.inFlight.length == 0 {
		c.leaveServer(l)
		c.searchMember()
	}
}

// handleHello handles the response to the first hello on a connection.
func (c *Core) handleHello(l *link, r *wire.ClientResponse) {
	var hello wire.ClientHello
	why := r.Err
	if why == nil {
		why = checkHello(r, &hello, &c.cluster)
	}
	if why != nil {
		c.handleHelloError(l, why)
		return
	}
	// Another history counts as an unreachable server, so that calls outlast an election in the client's own cluster.
	if why := c.guard.Check(&hello); why != nil {
		c.abortLink(l, why)
		return
	}
	l.setReady(&hello)
	delete(c.failedAt, l.address)
	c.rememberAddress(l.server, l.address)
	c.recordHello(l, &hello)
	c.scheduleRefresh()
	c.assignReadyLink(l)
}

func (l *link) setReady(hello *wire.ClientHello) {
	l.hello = hello
	l.ready, l.server, l.commandBytesMax = true, raft.ServerID(hello.Server), hello.CommandBytesMax
}

var errInvalidHello = fmt.Errorf("%w: invalid response to the hello request", wire.ErrMalformed)

// checkHello decodes and validates the response to hello. If *expected is zero, checkHello sets it to the server's cluster id.
func checkHello(r *wire.ClientResponse, hello *wire.ClientHello, expected *raft.ClusterID) error {
	err := r.ClientValue(hello)
	if err != nil || len(hello.Cluster) != len(expected) || hello.Version != wire.ClientVersion {
		return errInvalidHello
	}
	if !hello.Feed { // Such a server also lacks indexes, consistency levels and the check of the history.
		return fmt.Errorf("%w: server %d runs oarlock 0.2.0 or earlier; upgrade the servers before their clients", wire.ErrVersion, hello.Server)
	}
	switch cluster := raft.ClusterID(hello.Cluster); {
	case expected.IsZero():
		*expected = cluster
	case *expected != cluster:
		// Session ids and sequence numbers are meaningless in another cluster, so no command may be sent there.
		return wire.ErrCluster
	}
	return nil
}

// handleHelloError switches away from a server that does not accept this client. If the connection was only a candidate, the
// route keeps its active server.
func (c *Core) handleHelloError(l *link, why error) {
	r := l.route
	beside := r.active != nil && r.active != l && r.active.ready
	if beside || r.active != l && l.draining || errors.Is(why, errInvalidHello) {
		c.abortLink(l, why)
		return
	}
	r.active = l
	if wire.ClassOf(why) == wire.ClassUsage {
		c.handlePermanentRefusal(l, why)
	} else {
		c.leaveServer(l)
	}
}

// handleBehindError retries a query that was refused with ErrBehind. If any server can answer the query, the route
// moves to another server, and the old link stays open until its other calls have completed. If the query needs the
// leader, the error only means that the requested index does not exist yet, so only this query is delayed.
func (c *Core) handleBehindError(l *link, k *call) {
	r := l.route
	switch {
	case l != r.active: // the route has already moved to another server
		c.requeue(k)
	case r.anyServer, k.acceptsAnyServer():
		c.requeue(k)
		r.lastError = k.lastError
		c.leaveServer(l)
		l.drainDeadline = Never
	default:
		c.delayCall(k)
	}
}

// requeue puts a call back in its queue, to be sent as a new request. Call unlinkCall first.
func (c *Core) requeue(k *call) {
	k.state, k.link, k.session, k.sequence = callQueued, nil, 0, 0
	c.queueOf(k).insertByArrival(k)
}

// delayCall sets a call aside until its backoff expires, without delaying the route's other calls. Call unlinkCall first.
func (c *Core) delayCall(k *call) {
	k.state, k.link = callDelayed, nil
	k.delayedUntil = c.now + c.backoff(k.delayCount)
	k.delayCount++
	resting := &c.routeOf(k).delayed
	after := resting.last
	for after != nil && after.delayedUntil > k.delayedUntil {
		after = after.prev
	}
	resting.insert(after, k)
}

// requeueDelayedCalls queues the delayed calls whose backoff has expired.
func (c *Core) requeueDelayedCalls(r *route) {
	for k := r.delayed.first; k != nil && k.delayedUntil <= c.now; k = r.delayed.first {
		c.unlinkCall(k)
		c.requeue(k)
	}
}
