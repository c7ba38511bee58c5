package client

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// link is one connection, from the wish for it to its end.
type link struct {
	id       connID
	route    *route
	address  string
	opened   time.Duration
	made     bool // the connection stands
	up       bool // and the server has answered hello,
	indexes  bool // in which it says that it can tell the index that an answer reflects
	draining bool // nothing more is sent; answers are awaited until drainBy
	drainBy  time.Duration

	nextID uint32
	byID   map[uint32]*call
	flight callList // what was sent and not answered, in order
	reads  int      // how many of them are neither proposals nor the core's own
	out    []byte
	heard  time.Duration // when the server was last heard, or began to owe an answer
	pinged bool          // since then

	server   raft.ServerID // who answered hello
	lag      time.Duration // how long the server has taken to answer hello and pings, lately
	pings    int           // answered pings since anything else was answered
	pingedAt time.Duration
	asking   bool          // the server was asked who leads, and has not answered
	askAt    time.Duration // when to ask it again
	askings  int

	commandBytesMax int // the server's limit for a command or query; 0 if it has not reported one
	// busyDoubtAt is when the client starts to try other servers because this one keeps answering ErrBusy. It is 0 if
	// the server has not answered ErrBusy since it last served a call.
	busyDoubtAt time.Duration
}

var (
	errSilent      = errors.New("the server did not answer in time")
	errDialTimeout = errors.New("the connection attempt timed out")
	errDrain       = errors.New("the former leader did not answer in time")
)

func (c *core) find(conn connID) *link {
	for _, l := range c.links {
		if l.id == conn {
			return l
		}
	}
	return nil
}

// Connected reports that a Dial succeeded.
func (c *core) Connected(now time.Duration, conn connID) {
	c.turn(now)
	if l := c.find(conn); l != nil && !l.made {
		l.made = true
		c.sendOwn(l, opHello)
	}
	c.pump()
}

// Disconnected reports that a Dial failed or a connection was closed. Pass the cause as the last argument. The outcome
// of any call that was in flight on the connection is now unknown.
func (c *core) Disconnected(now time.Duration, conn connID, why error) {
	c.turn(now)
	if l := c.find(conn); l != nil {
		c.lost(l, why)
	}
	c.pump()
}

// Heard reports that some bytes were sent or received on a connection. This tells the core that the connection is alive
// even though no complete message has arrived.
func (c *core) Heard(now time.Duration, conn connID) {
	c.turn(now)
	if l := c.find(conn); l != nil {
		l.heard, l.pinged = c.now, false
	}
}

func (c *core) forget(l *link) {
	c.links = slices.DeleteFunc(c.links, func(o *link) bool { return o == l })
	if l.route.active == l {
		l.route.active = nil
	}
}

func (c *core) hangUp(l *link) {
	c.actions.Hangups = append(c.actions.Hangups, l.id)
	c.forget(l)
}

// lost deals with the end of a connection.
func (c *core) lost(l *link, why error) {
	r := l.route
	wasActive, idle := r.active == l, l.up && l.flight.n == 0
	c.forget(l)
	if c.closed {
		return
	}
	c.lookAfterLoss(l)
	why = fmt.Errorf("connection to %s: %w", l.address, why)
	if wasActive && r.trouble == nil { // what a server has said says more
		r.trouble = why
	}
	for k := l.flight.first; k != nil; k = l.flight.first {
		switch {
		case k.op.own():
			c.ownEnded(k)
			c.finish(k, nil, nil)
		case k.once():
			c.finish(k, nil, unknown(why))
		case k.op != OpPropose:
			k.maybe = true
			c.lift(k)
			c.requeue(k)
		case k.session == 0 || k.session != c.session:
			c.finish(k, nil, unknown(why))
		default:
			k.maybe = true
			c.lift(k)
			c.wait(k)
		}
	}
	if !l.up {
		c.fails(l.address)
	}
	switch {
	case l.draining:
	case !wasActive:
		r.otherAt = min(r.otherAt, c.now+c.pause(r))
	case !idle:
		c.rotate(r, l.address)
		r.retryAt = c.now + c.pause(r)
		c.promote(r)
	}
}

// promote has a route use the oldest of the connections, or attempts, that were begun beside the one that it has lost.
func (c *core) promote(r *route) {
	for _, l := range c.links {
		if l.route == r && l.spare() {
			r.active, r.otherAt = l, min(r.otherAt, r.retryAt)
			return
		}
	}
}

// wait puts a proposal whose number stands in the window back to be sent with that number.
func (c *core) wait(k *call) {
	k.state, k.link = callWaiting, nil
	c.window.waiting++
	c.bytes += len(k.body)
}

// linkDeadline returns when checkLinks has something to do for l.
func (c *core) linkDeadline(l *link) time.Duration {
	d := never
	if !l.up {
		d = l.opened + c.o.DialTimeout
	}
	if l.draining {
		d = min(d, l.drainBy)
	}
	if l.flight.n > 0 {
		switch {
		case !l.up:
			d = min(d, l.heard+c.o.SilenceMax)
		case !l.pinged:
			d = min(d, l.heard+c.pingDelay(l))
		default:
			d = min(d, c.silentAt(l))
		}
	}
	return d
}

// silentAt returns when a server that was pinged has been silent for too long. If this program was stopped itself,
// the time before the ping says nothing.
func (c *core) silentAt(l *link) time.Duration {
	return max(l.heard+c.o.SilenceMax, l.pingedAt+c.o.SilenceMax/3)
}

func (c *core) checkLinks() {
	for i := 0; i < len(c.links); i++ {
		l := c.links[i]
		if c.now < c.linkDeadline(l) {
			continue
		}
		var why error
		switch {
		case !l.up && c.now >= l.opened+c.o.DialTimeout:
			why = errDialTimeout
		case l.draining && c.now >= l.drainBy:
			why = errDrain
		case !l.up, l.pinged:
			why = errSilent
		default:
			l.pinged, l.pingedAt = true, c.now
			c.sendOwn(l, opPing)
			continue
		}
		c.actions.Hangups = append(c.actions.Hangups, l.id)
		c.lost(l, why)
		i--
	}
}

// detach stops sending by l. What it still owes may come.
func (c *core) detach(l *link) {
	l.route.active, l.route.holdUntil = nil, 0
	l.draining, l.drainBy = true, c.now+c.o.SilenceMax
}

// leave gives up a server that cannot help now, for the next one. Who is reached there is open again: it may be an old
// copy, whose id another server has taken over at another address, and the next hint is followed to that one.
func (c *core) leave(l *link) {
	if !l.route.any { // where nobody asks for the leader, a refusal says nothing of who it is
		c.unknow(l.address)
	}
	c.detach(l)
	c.rotate(l.route, l.address)
	l.route.retryAt = c.now + c.pause(l.route)
}

// redirectsMax is how many hints in a row are followed. Those who give more of them go round in a circle: a server that
// was left behind names the leader of then for ever, and may have the id of the leader of now.
const redirectsMax = 8

// redirect follows a hint, on the way to the leader; who would be content with any server goes to another one, so that
// not all meet at the leader in bad times. Servers that point at each other, each believing in the other's leadership,
// are asked no faster than others that fail.
func (c *core) redirect(l *link, hint *wire.NotLeaderError) {
	address := c.whereIs(hint)
	if address != "" {
		c.learn(address)
	}
	r := l.route
	if address == "" && hint.Leader != 0 {
		r.trouble = hint // whoever is asked next may know no more
	}
	if r.any || address == "" || address == l.address {
		c.leave(l)
		return
	}
	if r.redirects++; r.redirects > redirectsMax {
		clear(c.byID)
		r.redirects = 0
		c.leave(l)
		return
	}
	c.detach(l)
	r.target = address
	r.retryAt = c.now
	if r.redirects > 2 {
		r.retryAt += c.pause(r)
	}
}

func (c *core) know(id raft.ServerID, address string) {
	if _, known := c.byID[id]; known || len(c.byID) < addressesMax {
		c.byID[id] = address
	}
}

func (c *core) unknow(address string) {
	maps.DeleteFunc(c.byID, func(_ raft.ServerID, known string) bool { return known == address })
}

// judge leaves a server that can never serve this client. When every server has said so, in a row, waiting is no use.
func (c *core) judge(l *link, why error) {
	c.leave(l)
	r := l.route
	r.trouble = why
	r.verdicts++
	if r.verdicts < len(c.addresses) {
		return
	}
	r.verdicts = 0
	c.endQueued(r, why)
}

// endQueued ends every call that would go this way and is not in flight.
func (c *core) endQueued(r *route, why error) {
	if !r.any {
		c.endProposals(why)
	}
	for r.reads.first != nil {
		c.giveUp(r.reads.first, why)
	}
	for r.resting.first != nil {
		c.giveUp(r.resting.first, why)
	}
}

func (c *core) endProposals(why error) {
	for s := c.window.floor; s < c.window.next && c.window.waiting > 0; s++ {
		if k := c.window.at(s); k != nil && k.state == callWaiting {
			c.giveUp(k, why)
		}
	}
	for c.proposals.first != nil {
		c.finish(c.proposals.first, nil, why)
	}
}
