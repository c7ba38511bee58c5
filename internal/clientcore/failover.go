package clientcore

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// A server that does not respond may be slow, partitioned or dead, and the client cannot tell which. So the client
// never drops a server on suspicion alone. While the active server is silent or keeps answering ErrBusy, the client
// opens candidate links to other servers. A candidate link replaces the active one only after its server has confirmed that it
// is the leader. If the active link never became ready, or if any server can serve the route, a response to hello is
// enough.

const (
	// dialStagger is how long a connection attempt runs before the next one starts in parallel (RFC 8305, section 5).
	dialStagger = 250 * time.Millisecond
	// pingIntervalMin is how long a server with pending requests may be silent before the client pings it. Some calls
	// take long, so the interval doubles up to pingIntervalMax while the server answers only pings.
	pingIntervalMin, pingIntervalMax = 200 * time.Millisecond, 500 * time.Millisecond
	// pingTimeout is how long a ping may stay unanswered, beyond the usual round-trip time, before the client tries
	// other servers.
	pingTimeout = 150 * time.Millisecond
	// busyTimeout is how long a server may answer only ErrBusy before the client tries other servers.
	busyTimeout = 250 * time.Millisecond
	// burstBytesMax limits when an unanswered ping suggests a dead connection. If more bytes than this are in flight, the
	// ping may just be queued behind them.
	burstBytesMax = 64 << 10
)

var errLinkReplaced = errors.New("the server did not answer in time, so the client switched to a different connection")

// busyWait returns busyTimeout, doubled for each busy server that the route has left in vain. Leaving a server cancels the
// reads that it has accepted, and those may take longer than busyTimeout on every server.
func (r *route) busyWait() time.Duration { return busyTimeout << min(r.busyFailovers, 5) }

// pingDelay returns how long l may be silent before it is pinged.
func (c *Core) pingDelay(l *link) time.Duration {
	return min(pingIntervalMin<<min(l.idlePings, 4), pingIntervalMax, c.options.SilenceMax/3)
}

// lowerRoundTrip lets a round-trip time decay towards the time that a ping took. It never raises it, because the ping may
// have waited behind the client's own data while the server was sending receipts.
func lowerRoundTrip(roundTrip, ping time.Duration) time.Duration {
	return max(min(ping, roundTrip), roundTrip-roundTrip/8)
}

// failoverStartAt returns when the route starts to try other servers. While the active server works, the result is the
// constant Never.
func (c *Core) failoverStartAt(r *route) time.Duration {
	l := r.active
	switch {
	case l == nil:
		return Never
	case !l.ready && c.hasWork(r):
		return r.nextCandidateAt
	case l.busyFailoverAt != 0 && (l.inFlight.length > 0 || c.hasWork(r)):
		return min(l.busyFailoverAt, c.pingDeadline(l))
	}
	return c.pingDeadline(l)
}

// pingDeadline returns when an unanswered ping on l is overdue, or never if no ping is pending.
func (c *Core) pingDeadline(l *link) time.Duration {
	if l.ready && l.pingPending && l.inFlight.length > 0 {
		return l.pingedAt + min(pingTimeout+2*l.roundTrip, c.options.SilenceMax/3)
	}
	return Never
}

// nextFailoverStepAt returns when probeOtherServers next has work for the route, or never if it has none.
func (c *Core) nextFailoverStepAt(r *route) time.Duration {
	doubt := c.failoverStartAt(r)
	if doubt == Never {
		return Never
	}
	at := r.nextCandidateAt
	for _, l := range c.links {
		if l.canProbe(r) {
			at = min(at, l.nextProbeAt)
		}
	}
	return max(doubt, at)
}

// canProbe reports whether l is a ready candidate link of the leader route that has no probe in flight.
func (l *link) canProbe(r *route) bool {
	return l.route == r && l.isCandidate() && l.ready && !l.probePending && !r.anyServer && r.active != nil && r.active.ready
}

// isCandidate reports whether the link is open in addition to its route's active link.
func (l *link) isCandidate() bool { return !l.draining && l.route.active != l }

// probeOtherServers sends a leadership probe on each candidate link that is due, and dials one more server.
func (c *Core) probeOtherServers(r *route) {
	for _, l := range c.links {
		if r.anyServer && l.route == r && l.isCandidate() && l.ready && r.active.ready {
			c.replaceActiveLink(l) // this link is left over from an earlier failover attempt
			return
		}
		if !l.canProbe(r) {
			continue
		}
		c.moveStaleQueries(l)
		if c.now >= l.nextProbeAt && c.maySend(l, 0) {
			l.probePending = true
			c.sendInternal(l, opProbeLeader)
		}
	}
	if c.now >= r.nextCandidateAt {
		if address := c.nextCandidateAddress(r); address != "" {
			c.openLink(r, address)
		}
		r.nextCandidateAt = c.now + dialStagger
	}
}

// nextCandidateAddress returns the next address to which the route has no link, or "" if there is none. As a last resort it
// returns the silent server's own address, because a connection can die while its server is healthy.
func (c *Core) nextCandidateAddress(r *route) string {
	if c.selectAddress(r, func(address string) bool { return c.linkTo(r, address) == nil }) {
		return c.addresses[r.addressIndex]
	}
	again := 0
	for _, l := range c.links {
		if l.route == r && !l.draining && l.address == r.active.address {
			again++
		}
	}
	if c.now >= c.pingDeadline(r.active) && again == 1 {
		return r.active.address
	}
	return ""
}

// linkTo returns the route's link to an address, ignoring links that are draining. It returns nil if there is none.
func (c *Core) linkTo(r *route, address string) *link {
	for _, l := range c.links {
		if l.route == r && !l.draining && l.address == address {
			return l
		}
	}
	return nil
}

// moveStaleQueries resends the active link's stale queries on l, because any server can answer them.
func (c *Core) moveStaleQueries(l *link) {
	for k := l.route.active.inFlight.first; k != nil; {
		after := k.next
		if k.op.isQuery() && k.acceptsAnyServer() && l.otherCallCount < c.options.OutstandingMax && c.maySend(l, len(k.body)) {
			c.unlinkCall(k)
			l.otherCallCount++
			c.send(l, k)
		}
		k = after
	}
}

// assignReadyLink is called when the server on l has answered hello. It makes l the active link if no leadership probe
// is needed for that.
func (c *Core) assignReadyLink(l *link) {
	r := l.route
	switch a := r.active; {
	case a == l || l.draining:
	case a == nil || !a.ready:
		r.active = l
	case r.anyServer && c.now >= c.failoverStartAt(r):
		c.replaceActiveLink(l)
	}
}

// replaceActiveLink makes l the route's active link. It closes the old link if that server is silent or this is the read
// route; the calls are then retried where that is safe. Otherwise the server is only busy, and the old link stays open
// for its responses. Without those responses, commands that have no session would end with an unknown outcome.
func (c *Core) replaceActiveLink(l *link) {
	previous := l.route.active
	if l.route.anyServer && previous.busyFailoverAt != 0 {
		l.route.busyFailovers++
	}
	c.startDraining(previous)
	l.route.active = l
	if l.route.anyServer || c.now >= c.pingDeadline(previous) {
		c.abortLink(previous, errLinkReplaced)
	}
}

// handleProbeResponse handles the response to a leadership probe. A nil error means that the server is the leader and
// that a majority has confirmed it.
func (c *Core) handleProbeResponse(l *link, err error) {
	r := l.route
	silent := r.active
	l.probePending = false
	l.nextProbeAt = c.now + c.backoff(l.probeCount)
	l.probeCount++
	if !l.isCandidate() || silent == nil || !silent.ready || c.now < c.failoverStartAt(r) {
		return
	}
	if err == nil {
		// If the same server responds on a second connection while the first is silent, the first connection is dead,
		// unless it is busy with a large amount of data.
		if l.server != silent.server || c.now >= c.pingDeadline(silent) && silent.inFlightBytes() <= burstBytesMax {
			c.replaceActiveLink(l)
		}
		return
	}
	var hint *wire.NotLeaderError
	if !errors.As(err, &hint) || hint.Leader == 0 || hint.Leader == silent.server {
		return
	}
	address := c.resolveHint(hint)
	if address == "" || address == silent.address {
		return
	}
	c.addAddress(address)
	switch leader := c.linkTo(r, address); {
	case leader == nil:
		c.openLink(r, address)
	case leader != l:
		leader.nextProbeAt = c.now
	}
}

// closeUnusedLinks closes the candidate links that are no longer needed, and the draining links that have no pending calls.
// It keeps those open that can be spares.
func (c *Core) closeUnusedLinks() {
	for i := 0; i < len(c.links); i++ {
		l := c.links[i]
		if l.isCandidate() && !c.isSpare(l) && c.needsNoCandidate(l.route) {
			l.draining, l.drainDeadline = true, c.now+c.options.SilenceMax
		}
		if l.draining && (l.inFlight.length == 0 || !l.ready) && !c.keepAsSpare(l) {
			c.hangUp(l)
			i--
		}
	}
}

// needsNoCandidate reports whether the route can do without its candidate links.
func (c *Core) needsNoCandidate(r *route) bool {
	if r.active == nil {
		return !c.hasWork(r)
	}
	return r.active.ready && (r.activeServedCall && r.active.busyFailoverAt == 0 || r.active.inFlight.length == 0 && !c.hasWork(r))
}

// inFlightBytes returns the total body size of the requests that await a response.
func (l *link) inFlightBytes() (bytes int) {
	for k := l.inFlight.first; k != nil; k = k.next {
		bytes += len(k.body)
	}
	return bytes
}
