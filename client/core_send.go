package client

import (
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// never is returned by core.Deadline when no call to Tick is needed.
const never time.Duration = math.MaxInt64

// sendPending runs at the end of each event. It sends every call that can be sent now, and dials if a route needs a
// connection.
func (c *core) sendPending() {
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

func (c *core) sendPendingOn(r *route) {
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
		c.keepSessionAlive(l)
	case c.options.Sessionless:
		c.sendSessionless(l)
	default:
		c.sendInSession(l)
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
func (c *core) hasWork(r *route) bool {
	if r.anyServer {
		return r.queued.length > 0
	}
	return c.queuedProposals.length+r.queued.length+c.window.resendCount > 0 || c.now >= c.keepAliveAt() ||
		c.history.doubted || c.now >= c.nextRefreshAt() && c.readRoute.active == nil
}

// keepAliveAt returns when to renew the session. Cluster time runs no faster than the local clock, apart from drift, so
// renewing after a third of the expiry leaves time for two more attempts.
func (c *core) keepAliveAt() time.Duration {
	if c.session == 0 || c.sessionExpiry == 0 || c.keepAlivePending {
		return never
	}
	if c.shared != nil && c.window.floor == c.window.next { // an idle client must not keep thousands of groups awake
		return never
	}
	return c.sessionUsedAt + c.sessionExpiry/3
}

func (c *core) keepSessionAlive(l *link) {
	if c.now >= c.keepAliveAt() && c.maySend(l, 0) {
		c.keepAlivePending = true
		c.sendInternal(l, opSessionKeep)
	}
}

func (c *core) sendSessionless(l *link) {
	for k := c.queuedProposals.first; k != nil && c.proposalsOutsideWindow < c.options.OutstandingMax && c.hasCapacityFor(l, k); k = c.queuedProposals.first {
		if c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			c.proposalsOutsideWindow++
			c.sendProposal(l, k)
		}
	}
}

func (c *core) sendInSession(l *link) {
	if c.session == 0 {
		if c.queuedProposals.length > 0 && !c.sessionOpening && c.maySend(l, 0) {
			c.sessionOpening = true
			c.sendInternal(l, opSessionOpen)
		}
		return
	}
	c.keepSessionAlive(l)
	// Retries go first and keep their sequence numbers, which lets the servers detect duplicates.
	for s := c.window.floor; s < c.window.next && c.window.resendCount > 0; s++ {
		if k := c.window.at(s); k != nil && k.state == callAwaitingResend && c.maySend(l, len(k.body)) && c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			c.sendProposal(l, k)
		}
	}
	for k := c.queuedProposals.first; k != nil && !c.window.isFull() && c.hasCapacityFor(l, k); k = c.queuedProposals.first {
		if c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			k.session = c.session
			c.window.add(k)
			c.sendProposal(l, k)
		}
	}
}

// hasCapacityFor reports whether a new proposal may follow the retries, and fits within OutstandingBytesMax. A single
// proposal always fits that limit.
func (c *core) hasCapacityFor(l *link, k *call) bool {
	return c.window.resendCount == 0 && (c.proposalBytes == 0 || c.proposalBytes+len(k.body) <= c.options.OutstandingBytesMax) &&
		c.maySend(l, len(k.body))
}

// checkRequestSize reports whether the server on l accepts a body of this size, and fails the call if not. Sending the
// request anyway would make the server close the connection.
func (c *core) checkRequestSize(l *link, k *call) bool {
	if l.commandBytesMax <= 0 || len(k.body) <= l.commandBytesMax {
		return true
	}
	c.failCall(k, fmt.Errorf("%w: the request is %d bytes, but the server accepts at most %d (sizes.command_bytes_max)", ErrTooLarge, len(k.body), l.commandBytesMax))
	return false
}

// failCall fails a call with an error that a retry would not fix. The error also matches ErrUnknown if an earlier
// attempt may have taken effect.
func (c *core) failCall(k *call, why error) {
	if k.maybeExecuted && k.op.hasEffect() {
		why = withUnknownOutcome(why)
	}
	c.completeCall(k, nil, why)
}

func (c *core) sendProposal(l *link, k *call) {
	c.proposalBytes += len(k.body)
	c.send(l, k)
}

func (c *core) sendInternal(l *link, op Op) {
	k := c.newCall(op)
	if op == opSessionKeep || op == opSessionClose {
		k.session = c.session
	}
	c.send(l, k)
}

// send appends the request of an unlinked call to the link's output, and marks the call as in flight.
func (c *core) send(l *link, k *call) {
	if l.inFlight.length+l.parked.length == 0 {
		l.lastActivityAt, l.pingPending = c.now, false // the link was idle, so its silence until now does not count
	}
	k.state, k.link, k.requestID, k.sentAt = callInFlight, l, l.newRequestID(), c.now
	k.seenIndex, k.losses = c.seenIndex, c.history.losses
	l.inFlight.push(k)
	l.callsByID[k.requestID] = k
	request := wire.ClientRequest{
		ID: k.requestID, Method: opMethods[k.op], Group: c.options.Group, Session: k.session, Sequence: k.sequence, Body: k.body,
		Version: wire.ClientVersion, Cluster: c.cluster,
	}
	if k.op == OpPropose && k.session != 0 {
		request.Floor = c.window.floor
	}
	if k.op == opCheckHistory {
		request.Seen = c.seen()
	}
	if k.op == OpTransferLeadership {
		request.To = decodeTransferTarget(k.body)
	}
	c.setConsistency(k, l, &request)
	c.write(l, &request)
}

func (l *link) newRequestID() uint32 {
	for l.lastRequestID++; l.callsByID[l.lastRequestID] != nil; l.lastRequestID++ {
	}
	return l.lastRequestID
}

// write appends a request to the link's output.
func (c *core) write(l *link, request *wire.ClientRequest) {
	if l.channel != nil {
		l.channel.write(request)
		return
	}
	if len(l.output) == 0 {
		c.actions.Writable = append(c.actions.Writable, l.id)
	}
	l.output = wire.AppendClientRequest(l.output, request)
}

// setConsistency fills in the request's consistency level. An old server knows only stale and linearizable reads, so it
// gets a linearizable read, which satisfies every other level. A bounded query never accepts a state older than one
// that this client has seen.
func (c *core) setConsistency(k *call, l *link, request *wire.ClientRequest) {
	if k.op != OpPropose && !k.op.isQuery() {
		return
	}
	k.indexed = l.reportsIndexes
	request.Indexed = l.reportsIndexes
	if !k.op.isQuery() {
		return
	}
	request.Any = l.route.anyServer || k.anyServer
	request.Consistency = k.consistency
	switch {
	case !l.reportsIndexes && k.consistency.Level != Stale:
		request.Consistency = Consistency{}
	case k.consistency.Level == Bounded:
		request.Consistency.MinIndex = max(request.Consistency.MinIndex, c.seenIndex)
	}
}

// Deadline returns the time at which to call Tick. It returns never if no call is needed.
func (c *core) Deadline() time.Duration {
	if c.closed {
		return never
	}
	d := never
	for _, l := range c.links {
		d = min(d, c.linkDeadline(l))
	}
	// A time that had already passed at the last sendPending needs no tick. Its work is waiting for an event, such as a
	// completed dial or a response.
	for _, at := range [...]time.Duration{c.keepAliveAt(), c.nextRefreshAt()} {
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
