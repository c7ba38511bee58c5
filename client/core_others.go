package client

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// A server that does not answer may be slow, cut off or dead, and a client cannot tell which. Therefore no server is
// given up on suspicion. While one is silent the client connects to others as well, and one of them takes over only
// when it has proved that it can do what is wanted: the first one that answers if no connection stood yet, or if any
// server will do; otherwise the server that has confirmed its leadership.

const (
	// attemptDelay is how long one attempt to connect has before the next one starts beside it (RFC 8305, section 5).
	attemptDelay = 250 * time.Millisecond
	// pingMin is how long a server that owes an answer may be silent before it is pinged. The pause doubles up to
	// pingMax while it answers pings only: some calls take long.
	pingMin, pingMax = 200 * time.Millisecond, 500 * time.Millisecond
	// doubtDelay is how long a ping may be unanswered before other servers are asked, beside what the connection usually
	// takes.
	doubtDelay = 150 * time.Millisecond
	// busyDelay is how long a server may answer only ErrBusy before other servers are asked. A follower of version 0.2.0
	// or older whose state machine is far behind answers ErrBusy instead of naming the leader.
	busyDelay = 250 * time.Millisecond
	// burstBytesMax is what a connection may have to carry before a ping gets through, if its silence is to say anything.
	burstBytesMax = 64 << 10
)

var errOvertaken = errors.New("the server did not answer in time, so the client switched to a different connection")

// pingDelay returns how long l may be silent before it is pinged.
func (c *core) pingDelay(l *link) time.Duration {
	return min(pingMin<<min(l.pings, 4), pingMax, c.o.SilenceMax/3)
}

// doubtAt returns when a route looks for other servers beside the one that it uses; never: that one does its part.
func (c *core) doubtAt(r *route) time.Duration {
	l := r.active
	switch {
	case l == nil:
		return never
	case !l.up && c.wanted(r):
		return r.otherAt
	case l.busyDoubtAt != 0 && (l.flight.n > 0 || c.wanted(r)):
		return min(l.busyDoubtAt, c.silenceDoubtAt(l))
	}
	return c.silenceDoubtAt(l)
}

// silenceDoubtAt returns when an unanswered ping on l is overdue, or never if no ping is pending.
func (c *core) silenceDoubtAt(l *link) time.Duration {
	if l.up && l.pinged && l.flight.n > 0 {
		return l.pingedAt + min(doubtDelay+2*l.lag, c.o.SilenceMax/3)
	}
	return never
}

// othersAt returns when lookAround has something to do for a route; never: not before something happens.
func (c *core) othersAt(r *route) time.Duration {
	doubt := c.doubtAt(r)
	if doubt == never {
		return never
	}
	at := r.otherAt
	for _, l := range c.links {
		if l.asks(r) {
			at = min(at, l.askAt)
		}
	}
	return max(doubt, at)
}

// asks reports whether l is there to find out who leads, and is not waiting for the answer.
func (l *link) asks(r *route) bool {
	return l.route == r && l.spare() && l.up && !l.asking && !r.any && r.active != nil && r.active.up
}

// spare reports whether a link is one beside the one that its route uses.
func (l *link) spare() bool { return !l.draining && l.route.active != l }

// lookAround asks the servers that are connected who leads, and connects to one more.
func (c *core) lookAround(r *route) {
	for _, l := range c.links {
		if r.any && l.route == r && l.spare() && l.up && r.active.up {
			c.overtake(l) // it was connected in an earlier silence
			return
		}
		if !l.asks(r) {
			continue
		}
		c.moveStale(l)
		if c.now >= l.askAt {
			l.asking = true
			c.sendOwn(l, opAsk)
		}
	}
	if c.now >= r.otherAt {
		if address := c.other(r); address != "" {
			c.open(r, address)
		}
		r.otherAt = c.now + attemptDelay
	}
}

// other returns the next address that a route has no connection to. If there is none, it is that of the silent
// server: a connection may be dead though its server is not.
func (c *core) other(r *route) string {
	if c.aim(r, func(address string) bool { return c.linkTo(r, address) == nil }) {
		return c.addresses[r.rotation]
	}
	again := 0
	for _, l := range c.links {
		if l.route == r && !l.draining && l.address == r.active.address {
			again++
		}
	}
	if c.now >= c.silenceDoubtAt(r.active) && again == 1 {
		return r.active.address
	}
	return ""
}

// linkTo returns the connection, or the attempt at one, that a route has to an address; nil: none.
func (c *core) linkTo(r *route, address string) *link {
	for _, l := range c.links {
		if l.route == r && !l.draining && l.address == address {
			return l
		}
	}
	return nil
}

// moveStale has l answer what any server may answer, in place of the silent one.
func (c *core) moveStale(l *link) {
	for k := l.route.active.flight.first; k != nil; {
		after := k.after
		if k.op.queries() && k.consistency.Level == Stale && l.reads < c.o.OutstandingMax {
			c.lift(k)
			l.reads++
			c.send(l, k)
		}
		k = after
	}
}

// arrived decides what a connection is for whose server has answered hello.
func (c *core) arrived(l *link) {
	r := l.route
	switch a := r.active; {
	case a == l || l.draining:
	case a == nil || !a.up:
		r.active = l
	case r.any && c.now >= c.doubtAt(r):
		c.overtake(l)
	}
}

// overtake puts l in the place of the server that its route uses and that is silent. What was sent there is sent
// again, as far as that does no harm.
func (c *core) overtake(l *link) {
	silent := l.route.active
	l.route.active, silent.draining = l, true
	c.broken(silent, errOvertaken)
}

// toldLeader takes the answer of a server that was asked who leads: nil if it does so itself, and has confirmed it.
func (c *core) toldLeader(l *link, err error) {
	r := l.route
	silent := r.active
	l.asking = false
	l.askAt = c.now + c.backoff(l.askings)
	l.askings++
	if !l.spare() || silent == nil || !silent.up || c.now < c.doubtAt(r) {
		return
	}
	if err == nil {
		// A second connection to the same server proves that the first one is dead, unless that has much to carry.
		if l.server != silent.server || c.now >= c.silenceDoubtAt(silent) && silent.carries() <= burstBytesMax {
			c.overtake(l)
		}
		return
	}
	var hint *wire.NotLeaderError
	if !errors.As(err, &hint) || hint.Leader == 0 || hint.Leader == silent.server {
		return
	}
	address := c.whereIs(hint)
	if address == "" || address == silent.address {
		return
	}
	c.learn(address)
	switch leader := c.linkTo(r, address); {
	case leader == nil:
		c.open(r, address)
	case leader != l:
		leader.askAt = c.now
	}
}

// tidy ends the connections that are of no use any more.
func (c *core) tidy() {
	for i := 0; i < len(c.links); i++ {
		l := c.links[i]
		if l.spare() && c.settled(l.route) {
			l.draining, l.drainBy = true, c.now+c.o.SilenceMax
		}
		if l.draining && (l.flight.n == 0 || !l.up) {
			c.hangUp(l)
			i--
		}
	}
}

// settled reports whether a route needs no server beside the one that it uses.
func (c *core) settled(r *route) bool {
	if r.active == nil {
		return !c.wanted(r)
	}
	return r.active.up && (r.proven && r.active.busyDoubtAt == 0 || r.active.flight.n == 0 && !c.wanted(r))
}

// carries returns how many bytes of requests may be under way to the server, or waiting for its answer.
func (l *link) carries() (bytes int) {
	for k := l.flight.first; k != nil; k = k.after {
		bytes += len(k.body)
	}
	return bytes
}
