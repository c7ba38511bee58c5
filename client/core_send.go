package client

import (
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// never is returned by core.Deadline when no call to Tick is needed.
const never time.Duration = math.MaxInt64

// pump ends an event: it sends what can be sent now, and asks for a connection if one is wanted.
func (c *core) pump() {
	if c.closed {
		return
	}
	c.pumped = c.now
	c.tidy()
	c.look()
	c.pumpRoute(&c.lead)
	if c.near.any {
		c.pumpRoute(&c.near)
	}
}

func (c *core) pumpRoute(r *route) {
	c.wake(r)
	if r.reads.n > 0 {
		c.moveOn(r)
	}
	if c.now >= c.doubtAt(r) {
		c.lookAround(r)
	}
	if r.active == nil && c.now >= r.retryAt && c.wanted(r) {
		c.dial(r) // or take a connection that stands already, by which to send at once
	}
	l := r.active
	if l == nil || !l.up || c.now < r.holdUntil {
		return
	}
	switch {
	case r.any:
	case c.o.Sessionless:
		c.sendSessionless(l)
	default:
		c.sendInSession(l)
	}
	for k := r.reads.first; k != nil && l.reads < c.o.OutstandingMax; k = r.reads.first {
		if c.fits(l, k) {
			c.lift(k)
			l.reads++
			c.send(l, k)
		}
	}
}

// wanted reports whether there is something to send by a route.
func (c *core) wanted(r *route) bool {
	if r.any {
		return r.reads.n > 0
	}
	return c.proposals.n+r.reads.n+c.window.waiting > 0 || c.now >= c.keepAt() ||
		c.now >= c.lookAt() && c.near.active == nil
}

// keepAt is when the session should be used again so that it does not expire. Cluster time never runs ahead of ours by
// more than clocks drift, so that a third of the expiry leaves room for two more attempts.
func (c *core) keepAt() time.Duration {
	if c.session == 0 || c.sessionExpiry == 0 || c.sessionKeeping {
		return never
	}
	return c.sessionUsed + c.sessionExpiry/3
}

func (c *core) sendSessionless(l *link) {
	for k := c.proposals.first; k != nil && c.stray < c.o.OutstandingMax && c.room(k); k = c.proposals.first {
		if c.fits(l, k) {
			c.lift(k)
			c.stray++
			c.sendProposal(l, k)
		}
	}
}

func (c *core) sendInSession(l *link) {
	if c.session == 0 {
		if c.proposals.n > 0 && !c.sessionOpening {
			c.sessionOpening = true
			c.sendOwn(l, opSessionOpen)
		}
		return
	}
	if c.now >= c.keepAt() {
		c.sessionKeeping = true
		c.sendOwn(l, opSessionKeep)
	}
	// What was sent before goes first and with its old number: that is what makes a retry harmless.
	for s := c.window.floor; s < c.window.next && c.window.waiting > 0; s++ {
		if k := c.window.at(s); k != nil && k.state == callWaiting && c.fits(l, k) {
			c.lift(k)
			c.sendProposal(l, k)
		}
	}
	for k := c.proposals.first; k != nil && !c.window.full() && c.room(k); k = c.proposals.first {
		if c.fits(l, k) {
			c.lift(k)
			k.session = c.session
			c.window.add(k)
			c.sendProposal(l, k)
		}
	}
}

// room reports whether one more body may be outstanding. One always may.
func (c *core) room(k *call) bool {
	return c.bytes == 0 || c.bytes+len(k.body) <= c.o.OutstandingBytesMax
}

// fits ends a call whose body is longer than the server takes. Sent all the same, it would end the connection.
func (c *core) fits(l *link, k *call) bool {
	if l.commandBytesMax <= 0 || len(k.body) <= l.commandBytesMax {
		return true
	}
	c.giveUp(k, fmt.Errorf("%w: the request is %d bytes, but the server accepts at most %d (sizes.command_bytes_max)", ErrTooLarge, len(k.body), l.commandBytesMax))
	return false
}

// giveUp ends a call for a reason that a further attempt would meet again, and that says nothing of earlier ones.
func (c *core) giveUp(k *call, why error) {
	if k.maybe && k.op.acts() {
		why = unknown(why)
	}
	c.finish(k, nil, why)
}

func (c *core) sendProposal(l *link, k *call) {
	c.bytes += len(k.body)
	c.send(l, k)
}

func (c *core) sendOwn(l *link, op Op) {
	k := c.newCall(op)
	if op == opSessionKeep || op == opSessionClose {
		k.session = c.session
	}
	c.send(l, k)
}

// send encodes a request behind what the connection has yet to write, and puts the call, which is in no list, into the
// connection's flight.
func (c *core) send(l *link, k *call) {
	for l.nextID++; l.byID[l.nextID] != nil; l.nextID++ {
	}
	if l.flight.n == 0 {
		l.heard, l.pinged = c.now, false // nothing was owed until now, so nothing was overdue
	}
	k.state, k.link, k.id, k.sent = callFlying, l, l.nextID, c.now
	l.flight.push(k)
	l.byID[k.id] = k
	request := wire.ClientRequest{
		ID: k.id, Method: opMethods[k.op], Group: c.o.Group, Session: k.session, Sequence: k.sequence, Body: k.body,
		Version: wire.ClientVersion, Cluster: c.cluster,
	}
	if k.op == OpPropose && k.session != 0 {
		request.Floor = c.window.floor
	}
	if k.op == OpTransferLeadership {
		request.To = transferTo(k.body)
	}
	c.consistencyOf(k, l, &request)
	if len(l.out) == 0 {
		c.actions.Writable = append(c.actions.Writable, l.id)
	}
	l.out = wire.AppendClientRequest(l.out, &request)
}

// consistencyOf says what the answer has to reflect. A server that does not know all that can be said is asked for more
// than is wanted, which any answer of the leader's is. No bounded query goes behind what this client has seen.
func (c *core) consistencyOf(k *call, l *link, request *wire.ClientRequest) {
	if k.op != OpPropose && !k.op.queries() {
		return
	}
	k.indexed = l.indexes
	request.Indexed = l.indexes
	if !k.op.queries() {
		return
	}
	request.Any = l.route.any
	request.Consistency = k.consistency
	switch {
	case !l.indexes && k.consistency.Level != Stale:
		request.Consistency = Consistency{}
	case k.consistency.Level == Bounded:
		request.Consistency.MinIndex = max(request.Consistency.MinIndex, c.seen)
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
	// What was past then waits for an event: a connection that is being made, an answer.
	for _, at := range [...]time.Duration{c.keepAt(), c.lookAt()} {
		if at > c.pumped {
			d = min(d, at)
		}
	}
	for _, r := range c.routes() {
		if at := c.othersAt(r); at > c.pumped {
			d = min(d, at)
		}
		if k := r.resting.first; k != nil {
			d = min(d, k.restsUntil)
		}
		for _, at := range [...]time.Duration{r.retryAt, r.holdUntil} {
			if at > c.pumped && at < d && c.wanted(r) {
				d = at
			}
		}
	}
	return d
}
