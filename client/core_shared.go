package client

import (
	"slices"
	"time"
)

// A core that a multiplexer runs has the field shared. Its links are channels on sockets that other groups use too. The
// multiplexer knows the servers and watches idle connections, so such a core has no deadline while it has no call.

// freeCallsMax is how many unused calls an idle shared core keeps.
const freeCallsMax = 8

// attach reports that a dial has led to a channel whose server has answered hello.
func (c *core) attach(now time.Duration, ch *channel) {
	c.beginEvent(now)
	if l := c.findLink(ch.id); l != nil && !c.closed {
		l.channel, l.connected, l.lastActivityAt = ch, true, c.now
		l.setReady(ch.socket.hello)
		delete(c.failedAt, l.address)
		c.assignReadyLink(l)
	}
	c.sendPending()
}

// refuseLink reports that the server of a dial has refused hello.
func (c *core) refuseLink(now time.Duration, conn connID, why error) {
	c.beginEvent(now)
	if l := c.findLink(conn); l != nil && !c.closed {
		c.handleHelloError(l, why)
	}
	c.sendPending()
}

// pingLinks is called when a socket is silent. It pings this core's links on that socket that have parked or blocked
// calls, so that an overdue ping starts the search for another server.
func (c *core) pingLinks(now time.Duration, on *share) {
	c.beginEvent(now)
	for _, l := range c.links {
		if !c.closed && l.channel != nil && l.channel.share == on && !l.pingPending && (l.parked.length > 0 || on.isBlocked) {
			c.sendInternal(l, opPing)
			l.pingPending, l.pingedAt = true, c.now
		}
	}
}

// maySend reports whether the link's socket has capacity for a request. If not, Tick is called once capacity is free.
func (c *core) maySend(l *link, bytes int) bool { return l.channel == nil || c.admit(l, bytes) }

func (c *core) admit(l *link, bytes int) bool {
	if l.channel.admit(bytes) {
		return true
	}
	// Cancelled calls that hang on this server have used up the group's share, so no answer would name a new leader.
	if l.inFlight.length == 0 && l.channel.requests > 0 && l.busyFailoverAt == 0 {
		l.busyFailoverAt = c.now + busyTimeout
	}
	return false
}

// dropAgedSessions forgets the unused sessions that may expire soon. If a command were sent in one and its answer lost, a
// retry might find the session gone, and the outcome would be unknown.
func (c *core) dropAgedSessions(now time.Duration) {
	for i := len(c.sessions) - 1; i >= 0 && c.sessionExpiry > 0; i-- {
		if s := c.sessions[i]; s.isEmpty() && now > s.usedAt+c.sessionExpiry/2 {
			c.dropSession(s)
		}
	}
}

// restIfIdle cancels a scheduled history check and frees a large pool of unused calls, if no call is pending.
func (c *core) restIfIdle() {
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

// setAddresses replaces the addresses to try. The core never changes the list, so several cores can have the same.
func (c *core) setAddresses(addresses []string) {
	c.addresses, c.configuredCount = slices.Clip(addresses), len(addresses)
	for _, r := range c.routes() {
		if at := slices.Index(addresses, r.target); at >= 0 {
			r.addressIndex = at
		} else {
			r.addressIndex = len(addresses) - 1
		}
	}
}

// followsShard reports whether an operation is meant for the data of a shard, whichever group has it.
func (o Op) followsShard() bool { return o == OpPropose || o == OpBarrier || o.isQuery() }

// moveCallsTo moves to other the proposals, barriers and queries that cannot have had an effect. Their Handles stay
// valid.
func (c *core) moveCallsTo(other *core) {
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

// failUnsentCalls fails the calls up to an arrival number that are not in flight. Later calls may be meant for a group
// that was created meanwhile.
func (c *core) failUnsentCalls(now time.Duration, last uint64, why error) {
	c.beginEvent(now)
	c.forEachCall(func(k *call) {
		if k.arrivalNumber <= last && k.state != callInFlight && k.state != callParked {
			c.failCall(k, why)
		}
	})
	c.sendPending()
}
