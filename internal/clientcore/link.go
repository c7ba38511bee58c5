package clientcore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// link is the core's state for one connection, from the request to dial until the connection ends.
type link struct {
	id            ConnID
	route         *route
	address       string
	channel       *channel // carries requests over a socket shared with other groups; set once the link is ready
	openedAt      time.Duration
	callsBefore   uint64 // Core.lastCallNumber when the dial began
	connected     bool   // the dial has succeeded
	isLocal       bool   // the server is in this process, so proposals are passed to it without encoding
	localPath     any    // the caller's access to the in-process server, which Borrow returns
	ready         bool   // the server has answered hello
	draining      bool   // no new calls are sent; pending responses are awaited until drainDeadline
	drainDeadline time.Duration

	reused      bool // the connection has been a spare
	unanswered  int  // requests without a response, including those of cancelled calls
	redialRound int  // route.redialRound when the link was dialed, or last became a spare

	historyPending bool // an opCheckHistory request is in flight
	historyChecked bool // the history check is done or not needed, so the link may carry proposals

	callsByID      callTable
	inFlight       callList // requests that were sent and await a response, oldest first
	parked         callList // queries that wait on the server for a change
	otherCallCount int      // in-flight calls that are neither proposals nor internal requests
	output         []byte
	lastActivityAt time.Duration // when bytes were last sent or received, or when the link stopped being idle
	pingPending    bool          // a ping was sent after lastActivityAt

	// hello is the server's first response to hello; nil until the link is ready. Later responses update its history and servers.
	hello *wire.ClientHello

	server       raft.ServerID // the id that the server reported in hello
	roundTrip    time.Duration // the recent time from hello or a ping to the next bytes from the server
	idlePings    int           // pings answered since the last successful call
	pingedAt     time.Duration
	probePending bool          // a leadership probe is in flight
	nextProbeAt  time.Duration // when to send the next leadership probe
	probeCount   int

	commandBytesMax int // the server's limit for a command or query; 0 if it has not reported one
	// busyFailoverAt is when the client starts to try other servers because this one keeps answering ErrBusy. It is 0
	// if the server has not answered ErrBusy since it last served a call.
	busyFailoverAt time.Duration
}

var (
	errServerSilent = errors.New("the server did not answer in time")
	errDialTimeout  = errors.New("the connection attempt timed out")
	errDrainTimeout = errors.New("the former leader did not answer in time")
)

func (c *Core) findLink(conn ConnID) *link {
	for _, l := range c.links {
		if l.id == conn {
			return l
		}
	}
	return nil
}

// MarkLocal reports that a Dial has led to a server in this process. Borrow returns path for that connection.
func (c *Core) MarkLocal(conn ConnID, path any) {
	if l := c.findLink(conn); l != nil {
		l.isLocal, l.localPath = true, path
	}
}

// Connected reports that a Dial succeeded.
func (c *Core) Connected(now time.Duration, conn ConnID) {
	c.beginEvent(now)
	if l := c.findLink(conn); l != nil && !l.connected {
		l.connected = true
		c.sendInternal(l, opHello)
	}
	c.sendPending()
}

// Disconnected reports that a Dial failed or a connection was closed. Pass the cause as the last argument. The outcome
// of any call that was in flight on the connection is now unknown.
func (c *Core) Disconnected(now time.Duration, conn ConnID, why error) {
	c.beginEvent(now)
	if l := c.findLink(conn); l != nil {
		c.handleLinkLoss(l, why)
	}
	c.sendPending()
}

// Heard reports that some bytes were sent or received on a connection. This tells the core that the connection is alive
// even though no complete message has arrived. Before Connected, it reports that the dial has completed a step.
func (c *Core) Heard(now time.Duration, conn ConnID) {
	c.beginEvent(now)
	if l := c.findLink(conn); l != nil {
		l.noteActivity(c.now)
	}
}

// noteActivity ends the link's silence. A late end raises the round-trip time, so that the same pause does not start a
// failover again.
func (l *link) noteActivity(now time.Duration) {
	if l.pingPending {
		l.roundTrip = max(l.roundTrip, now-l.pingedAt)
	}
	l.lastActivityAt, l.pingPending = now, false
}

// ExtendDrain reports that a part of a response has arrived. A draining link then stays open for the rest.
func (c *Core) ExtendDrain(now time.Duration, conn ConnID) {
	if l := c.findLink(conn); l != nil && l.draining {
		l.drainDeadline = max(l.drainDeadline, now+c.options.SilenceMax)
	}
}

func (c *Core) removeLink(l *link) {
	c.links = slices.DeleteFunc(c.links, func(o *link) bool { return o == l })
	if l.route.active == l {
		l.route.active = nil
	}
}

func (c *Core) hangUp(l *link) {
	c.actions.Hangups = append(c.actions.Hangups, l.id)
	c.removeLink(l)
}

// handleLinkLoss retries or fails the in-flight calls of a connection that has ended, and selects the next server.
func (c *Core) handleLinkLoss(l *link, why error) {
	r := l.route
	if l.isLocal {
		c.recallLoans()
	}
	wasActive, idle := r.active == l, l.ready && l.inFlight.length+l.parked.length == 0
	c.removeLink(l)
	if c.closed {
		return
	}
	if c.isSpare(l) {
		c.handleSpareLoss(l, why)
		return
	}
	c.scheduleRefreshAfterLoss(l)
	why = fmt.Errorf("connection to %s: %w", l.address, why)
	if !l.ready && !l.reused {
		why = remote.ExplainUnansweredHello(why)
	}
	if !l.ready && errors.Is(why, wire.ErrBusy) {
		r.fullError = why
	}
	// An earlier error from a server is more informative. But a revocation first shows as the bare end of a connection.
	if wasActive && r.lastError == nil || errors.Is(why, secret.ErrRevoked) {
		r.lastError = why
	}
	for k := l.inFlight.first; k != nil; k = l.inFlight.first {
		switch {
		case k.op.isInternal():
			c.clearPendingFlag(k)
			c.completeCall(k, nil, nil)
		case k.isUnsafeToRetry():
			c.completeCall(k, nil, WithUnknownOutcome(why))
		case k.op != OpPropose:
			k.maybeExecuted = true
			c.unlinkCall(k)
			c.requeue(k)
		case k.window == nil:
			c.completeCall(k, nil, WithUnknownOutcome(why))
		default:
			k.maybeExecuted = true
			c.unlinkCall(k)
			c.markForResend(k)
		}
	}
	c.unparkCalls(l)
	if !l.ready && !l.reused && !errors.Is(why, remote.ErrStranger) {
		c.markUnreachable(l.address)
	}
	if !idle && !l.draining && (l.ready || !l.reused) { // The loss of an unused connection says nothing about its server.
		r.refusals.noteTried(l.address)
	}
	switch {
	case l.draining:
	case !wasActive:
		r.nextCandidateAt = min(r.nextCandidateAt, c.now+c.nextRetryDelay(r))
	case !idle:
		c.targetNextServer(r, l.address)
		r.retryAt = c.now + c.nextRetryDelay(r)
		c.promoteCandidate(r)
	case !r.anyServer && c.hasAnyReadySpare():
		c.targetNextServer(r, l.address) // Otherwise a whole crowd of idle clients would dial a restarted server.
	}
}

// promoteCandidate makes the oldest candidate link active, after the route has lost its active link.
func (c *Core) promoteCandidate(r *route) {
	for _, l := range c.links {
		if l.route == r && l.isCandidate() {
			r.active, r.nextCandidateAt = l, min(r.nextCandidateAt, r.retryAt)
			return
		}
	}
}

// markForResend marks a session's proposal to be sent again with the same sequence number.
func (c *Core) markForResend(k *call) {
	k.state, k.link = callAwaitingResend, nil
	c.resendCount++
	c.proposalBytes += len(k.body)
}

// linkDeadline returns when checkLinks must next ping or close l.
func (c *Core) linkDeadline(l *link) time.Duration {
	d := Never
	if !l.ready {
		d = c.helloDeadline(l, c.options.DialTimeout)
	}
	if l.draining {
		d = min(d, l.drainDeadline)
	}
	if l.inFlight.length > 0 {
		switch {
		case !l.ready:
			d = min(d, c.helloDeadline(l, c.options.SilenceMax))
		case !l.pingPending:
			d = min(d, l.lastActivityAt+c.pingDelay(l))
		default:
			d = min(d, c.silenceDeadline(l))
		}
	} else if l.parked.length > 0 && c.shared == nil { // the ping also shows the server that this client is alive
		d = min(d, l.lastActivityAt+min(pingIntervalMax, c.options.SilenceMax/3))
	}
	return d
}

// isInHandshake reports whether the dial of a link that is not ready has made progress.
func (l *link) isInHandshake() bool {
	return !l.reused && (l.connected || l.lastActivityAt > l.openedAt)
}

// helloDeadline applies a timeout to a link that is not ready. A former spare gets less time, because it may have died
// unnoticed, and keeps the route from dialing that server.
func (c *Core) helloDeadline(l *link, timeout time.Duration) time.Duration {
	if l.isInHandshake() {
		timeout *= c.options.handshakeFactor(l.route.handshakeTimeouts)
	} else if l.reused && !c.isSpare(l) {
		timeout = min(timeout, min(pingIntervalMax, c.options.SilenceMax/3)+2*l.roundTrip)
	}
	return l.lastActivityAt + timeout
}

// silenceDeadline returns when to close a connection whose ping is unanswered. The server always gets some time after
// the ping, because the earlier silence may have been a pause of this process.
func (c *Core) silenceDeadline(l *link) time.Duration {
	return max(l.lastActivityAt+remote.SilenceLimit(c.options.SilenceMax, l.roundTrip), l.pingedAt+c.options.SilenceMax/3)
}

func (c *Core) checkLinks() {
	for i := 0; i < len(c.links); i++ {
		l := c.links[i]
		if l.draining && c.now >= l.drainDeadline && l.awaitsOnlyQueries() {
			// A former leader refuses the queries that it has not begun. One that it has begun would take as long elsewhere.
			l.drainDeadline = Never
		}
		if c.now < c.linkDeadline(l) {
			continue
		}
		var why error
		switch {
		case !l.ready && c.now >= l.lastActivityAt+c.options.DialTimeout:
			why = errDialTimeout
			if l.isInHandshake() {
				l.route.handshakeTimeouts++
			}
		case l.draining && c.now >= l.drainDeadline:
			why = errDrainTimeout
		case !l.ready, l.pingPending && l.inFlight.length > 0:
			why = errServerSilent
		default:
			c.sendInternal(l, opPing)
			l.pingPending, l.pingedAt = true, c.now
			continue
		}
		c.actions.Hangups = append(c.actions.Hangups, l.id)
		c.handleLinkLoss(l, why)
		i--
	}
}

// awaitsOnlyQueries reports whether queries are in flight on l, and nothing else but the pings that check its server.
func (l *link) awaitsOnlyQueries() (found bool) {
	for k := l.inFlight.first; k != nil; k = k.next {
		if !k.op.isQuery() && k.op != opPing {
			return false
		}
		found = found || k.op.isQuery()
	}
	return found
}

// startDraining stops sending calls on l. The link stays open for the responses that are still pending.
func (c *Core) startDraining(l *link) {
	c.recallLoans()
	l.route.active, l.route.pausedUntil = nil, 0
	l.draining, l.drainDeadline = true, c.now+c.options.SilenceMax
	c.unparkCalls(l)
}

// leaveServer moves the route from a server that cannot serve it now to the next server. It also forgets which id was
// reached at this address. The server may have been replaced by one with the same id at another address, and the next
// redirect must lead to the replacement.
func (c *Core) leaveServer(l *link) {
	c.followDirectory()
	if !l.route.anyServer { // a refused read does not suggest that the server was replaced
		c.forgetAddress(l.address)
	}
	c.startDraining(l)
	l.route.refusals.noteTried(l.address)
	c.targetNextServer(l.route, l.address)
	l.route.retryAt = c.now + c.nextRetryDelay(l.route)
}

// redirectsMax is how many consecutive redirects the client follows before it assumes a loop. A server that was removed
// can keep naming an old leader, and may itself have the id of the current leader.
const redirectsMax = 8

// followRedirect moves the route to the leader that a hint names. The read route picks any other server instead, so
// that readers do not all gather at the leader. After two redirects, each further one waits for a backoff, so that
// servers that name each other are not retried in a tight loop.
func (c *Core) followRedirect(l *link, hint *wire.NotLeaderError) {
	address := c.resolveHint(hint)
	if address != "" {
		c.addAddress(address)
	}
	r := l.route
	if address == "" && hint.Leader != 0 {
		r.lastError = hint // keep this error, because the next server may not know the address either
	}
	if r.anyServer || address == "" || address == l.address {
		c.leaveServer(l)
		return
	}
	r.redirects++
	if r.redirects > redirectsMax {
		clear(c.addressByID)
		r.redirects = 0
		c.leaveServer(l)
		return
	}
	c.startDraining(l)
	r.target = address
	r.retryAt = c.now
	if r.redirects > 2 {
		r.retryAt += c.nextRetryDelay(r)
	}
}

func (c *Core) rememberAddress(id raft.ServerID, address string) {
	if _, known := c.addressByID[id]; known || len(c.addressByID) < addressesMax {
		c.addressByID[id] = address
	}
}

func (c *Core) forgetAddress(address string) {
	maps.DeleteFunc(c.addressByID, func(_ raft.ServerID, known string) bool { return known == address })
}

// failQueuedCalls fails every call on the route that is not in flight.
func (c *Core) failQueuedCalls(r *route, why error) {
	if !r.anyServer {
		c.failQueuedProposals(why)
	}
	for r.queued.first != nil {
		c.failCall(r.queued.first, why)
	}
	for r.delayed.first != nil {
		c.failCall(r.delayed.first, why)
	}
}

func (c *Core) failQueuedProposals(why error) {
	c.forEachResend(func(k *call) { c.failCall(k, why) })
	for c.queuedProposals.first != nil {
		c.completeCall(c.queuedProposals.first, nil, why)
	}
}
