package clientcore

import (
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Never is returned by Core.Deadline when no call to Tick is needed.
const Never time.Duration = math.MaxInt64

// sendPending runs at the end of each event. It sends every call that can be sent now, and dials if a route needs a
// connection.
func (c *Core) sendPending() {
	if c.closed {
		return
	}
	c.lastPumpAt = c.now
	c.closeUnusedLinks()
	c.refreshMembers()
	c.sendPendingOn(&c.leaderRoute)
	if c.readRoute.anyServer {
		c.sendPendingOn(&c.readRoute)
	}
}

func (c *Core) sendPendingOn(r *route) {
	c.requeueDelayedCalls(r)
	if r.queued.length > 0 {
		c.rebalanceRoute(r)
	}
	if c.now >= c.failoverStartAt(r) {
		c.probeOtherServers(r)
	}
	if r.active == nil && c.now >= r.retryAt && c.hasWork(r) {
		c.connectRoute(r) // if this reuses an open link, the calls are sent right below
	}
	l := r.active
	if l == nil || !l.ready || c.now < r.pausedUntil {
		return
	}
	switch {
	case r.anyServer:
	case !c.checkHistory(l):
		c.renewSessions(l)
	case c.options.Sessionless:
		c.sendSessionless(l)
	default:
		c.sendInSessions(l)
	}
	for k := r.queued.first; k != nil && l.otherCallCount < c.options.OutstandingMax && c.maySend(l, len(k.body)); k = r.queued.first {
		if c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			l.otherCallCount++
			c.send(l, k)
		}
	}
}

// hasWork reports whether the route has anything to send, including keep-alives and member refreshes.
func (c *Core) hasWork(r *route) bool {
	if r.anyServer {
		return r.queued.length > 0
	}
	return c.queuedProposals.length+r.queued.length+c.resendCount > 0 || c.now >= c.keepAliveAt() ||
		c.history.doubted || c.now >= c.nextRefreshAt() && c.readRoute.active == nil
}

func (c *Core) sendSessionless(l *link) {
	for k := c.queuedProposals.first; k != nil && c.proposalsOutsideWindow < c.options.OutstandingMax && c.hasCapacityFor(l, k); k = c.queuedProposals.first {
		if c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			c.proposalsOutsideWindow++
			c.sendProposal(l, k)
		}
	}
}

// hasCapacityFor reports whether a new proposal may be sent now. No retry may be waiting, and the proposal must fit
// within OutstandingBytesMax unless it is the only one.
func (c *Core) hasCapacityFor(l *link, k *call) bool {
	return c.resendCount == 0 && (c.proposalBytes == 0 || c.proposalBytes+len(k.body) <= c.options.OutstandingBytesMax) &&
		c.maySend(l, len(k.body))
}

// checkRequestSize reports whether the server on l accepts a body of this size, and fails the call if not. Sending the
// request anyway would make the server close the connection.
func (c *Core) checkRequestSize(l *link, k *call) bool {
	if l.commandBytesMax <= 0 || len(k.body) <= l.commandBytesMax {
		return true
	}
	c.failCall(k, fmt.Errorf("%w: the request is %d bytes, but the server accepts at most %d (sizes.command_bytes_max)", wire.ErrTooLarge, len(k.body), l.commandBytesMax))
	return false
}

// failCall fails a call with an error that a retry would not fix. The error also matches ErrUnknown if an earlier
// attempt may have taken effect.
func (c *Core) failCall(k *call, why error) {
	if k.maybeExecuted && k.op.hasEffect() {
		why = WithUnknownOutcome(why)
	}
	c.completeCall(k, nil, why)
}

func (c *Core) sendProposal(l *link, k *call) {
	c.proposalBytes += len(k.body)
	c.send(l, k)
}

func (c *Core) sendInternal(l *link, op Op) { c.send(l, c.newCall(op)) }

// markInFlight records that k awaits a response on l. k must not be in any list.
func (c *Core) markInFlight(l *link, k *call) {
	if l.inFlight.length+l.parked.length == 0 {
		l.lastActivityAt, l.pingPending = c.now, false // the link was idle, so its silence until now does not count
	}
	k.state, k.link, k.sentAt = callInFlight, l, c.now
	k.seenIndex, k.losses = c.seenIndex, c.history.losses
	l.inFlight.push(k)
	l.callsByID.add(k)
}

// send appends k's request to the link's output, and marks k as in flight. k must not be in any list.
func (c *Core) send(l *link, k *call) {
	c.markInFlight(l, k)
	request := wire.ClientRequest{
		ID: k.requestID, Method: opMethods[k.op], Group: c.options.Group, Session: k.session, Sequence: k.sequence, Body: k.body,
		Version: wire.ClientVersion, Cluster: c.cluster,
	}
	if k.window != nil {
		k.floor, request.Floor = k.window.floor, k.window.floor
	}
	if k.op == opCheckHistory {
		request.Seen = c.seen()
	}
	if k.op == OpTransferLeadership {
		request.To = decodeTransferTarget(k.body)
	}
	c.setConsistency(k, l, &request)
	c.write(l, &request, k.tag)
}

// write appends a request to the link's output. A proposal for a server in this process goes to Actions.Handovers
// instead. tag is the call's tag.
func (c *Core) write(l *link, request *wire.ClientRequest, tag any) {
	if l.channel != nil {
		l.channel.write(request, tag)
		return
	}
	if l.isLocal && request.Method == wire.MethodPropose {
		c.actions.Handovers = append(c.actions.Handovers, newHandover(l.id, request, tag))
		return
	}
	if len(l.output) == 0 {
		c.actions.Writable = append(c.actions.Writable, l.id)
	}
	if !request.Notification {
		l.unanswered++
	}
	l.output = wire.AppendClientRequest(l.output, request)
}

// setConsistency fills in the request's consistency level. A bounded query never accepts a state older than one
// that this client has seen.
func (c *Core) setConsistency(k *call, l *link, request *wire.ClientRequest) {
	request.Indexed = k.op.isIndexed()
	if !k.op.isQuery() {
		return
	}
	request.Any = l.route.anyServer || k.anyServer
	request.Consistency = k.consistency
	if k.consistency.Level == raft.Bounded {
		request.Consistency.MinIndex = max(request.Consistency.MinIndex, c.seenIndex)
	}
}

// Deadline returns the time at which to call Tick. It returns never if no call is needed.
func (c *Core) Deadline() time.Duration {
	if c.closed {
		return Never
	}
	d := Never
	for _, l := range c.links {
		d = min(d, c.linkDeadline(l))
	}
	// A time that had already passed at the last sendPending needs no tick. Its work is waiting for an event, such as a
	// completed dial or a response.
	for _, at := range [...]time.Duration{c.keepAliveAt(), c.nextRefreshAt(), c.sessionAt} {
		if at > c.lastPumpAt {
			d = min(d, at)
		}
	}
	for _, r := range c.routes() {
		if at := c.nextFailoverStepAt(r); at > c.lastPumpAt {
			d = min(d, at)
		}
		if k := r.delayed.first; k != nil {
			d = min(d, k.delayedUntil)
		}
		for _, at := range [...]time.Duration{r.retryAt, r.pausedUntil} {
			if at > c.lastPumpAt && at < d && c.hasWork(r) {
				d = at
			}
		}
	}
	return d
}
