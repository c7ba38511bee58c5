package clientcore

import (
	"slices"
	"time"
)

// When a multiplexer runs a core, Core.shared is set, and the core's links use sockets shared with other groups. The
// multiplexer tracks the servers and monitors idle connections, so such a core needs no timer while it has no calls.

// freeCallsMax is how many call structs an idle core keeps for reuse, if a multiplexer runs it.
const freeCallsMax = 8

// attach completes a dial by giving the link its channel on a shared socket. The socket's server has already answered hello.
func (c *Core) attach(now time.Duration, ch *channel) {
	c.beginEvent(now)
	if l := c.findLink(ch.id); l != nil && !c.closed {
		l.channel, l.connected, l.lastActivityAt = ch, true, c.now
		l.roundTrip = ch.socket.roundTrip
		l.setReady(ch.socket.hello)
		delete(c.failedAt, l.address)
		c.assignReadyLink(l)
	}
	c.sendPending()
}

// refuseLink tells the core that the dialed server has rejected the hello request.
func (c *Core) refuseLink(now time.Duration, conn ConnID, why error) {
	c.beginEvent(now)
	if l := c.findLink(conn); l != nil && !c.closed {
		c.handleHelloError(l, why)
	}
	c.sendPending()
}

// pingLinks is called when a socket is silent. It pings this core's links on that socket that have waiting queries, or
// calls that wait for capacity, so that an overdue ping starts the search for another server.
func (c *Core) pingLinks(now time.Duration, on *share) {
	c.beginEvent(now)
	for _, l := range c.links {
		if !c.closed && l.channel != nil && l.channel.share == on && !l.pingPending && (l.parked.length > 0 || on.isBlocked) {
			c.sendInternal(l, opPing)
			l.pingPending, l.pingedAt = true, c.now
		}
	}
}

// maySend reports whether the link's socket has capacity for a request. If not, Tick is called once capacity is free.
func (c *Core) maySend(l *link, bytes int) bool { return l.channel == nil || c.admit(l, bytes) }

func (c *Core) admit(l *link, bytes int) bool {
	if l.channel.admit(bytes) {
		return true
	}
	// Schedule a failover if cancelled calls that are stuck on this server have used up the group's share of the socket. No
	// new request can be sent, so the client would never be redirected to a new leader.
	if l.inFlight.length == 0 && l.channel.requests > 0 && l.busyFailoverAt == 0 {
		l.busyFailoverAt = c.now + l.route.busyWait()
	}
	return false
}

// dropAgedSessions forgets the unused sessions that may expire soon. If a command were sent in one and its answer lost, a
// retry might find the session gone, and the outcome would be unknown.
func (c *Core) dropAgedSessions(now time.Duration) {
	for i := len(c.sessions) - 1; i >= 0 && c.sessionExpiry > 0; i-- {
		if s := c.sessions[i]; s.isEmpty() && now > s.usedAt+c.sessionExpiry/2 {
			c.dropSession(s)
		}
	}
}

// restIfIdle cancels a scheduled history check and frees a large pool of unused calls, if no call is pending.
func (c *Core) restIfIdle() {
	if c.freeCalls.length <= freeCallsMax && !c.history.doubted {
		return
	}
	calls := c.queuedProposals.length + c.resendCount
	for _, r := range c.routes() {
		calls += r.queued.length + r.delayed.length
	}
	for _, l := range c.links {
		calls += l.inFlight.length + l.parked.length
	}
	if calls == 0 {
		c.freeCalls, c.history.doubted = callList{}, false
	}
}

// setAddresses replaces the addresses to try. The core never changes the list, so several cores can share one slice.
func (c *Core) setAddresses(addresses []string) {
	c.addresses, c.configuredCount = slices.Clip(addresses), len(addresses)
	for _, r := range c.routes() {
		if at := slices.Index(addresses, r.target); at >= 0 {
			r.addressIndex = at
		} else {
			r.addressIndex = len(addresses) - 1
		}
	}
}

// followsShard reports whether an operation addresses a shard's data, and so must be redirected if the shard's group changes.
func (o Op) followsShard() bool { return o == OpPropose || o == OpBarrier || o.isQuery() }

// moveCallsTo transfers pending proposals, barriers and queries to another core, unless they may already have had an
// effect. Their Handles stay valid.
func (c *Core) moveCallsTo(other *Core) {
	c.forEachCall(func(k *call) {
		if !k.op.followsShard() || k.mayHaveHadEffect() {
			return
		}
		c.unlinkCall(k)
		k.leaveWindow()
		other.lastCallNumber++
		k.arrivalNumber, k.lastError = other.lastCallNumber, nil
		other.requeue(k)
	})
}

// failUnsentCalls fails the unsent calls whose arrivalNumber is at most last. It keeps later calls, because their group
// may have been created in the meantime.
func (c *Core) failUnsentCalls(now time.Duration, last uint64, why error) {
	c.beginEvent(now)
	c.forEachCall(func(k *call) {
		if k.arrivalNumber <= last && k.state != callInFlight && k.state != callParked {
			c.failCall(k, why)
		}
	})
	c.sendPending()
}
