package client

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Consistency sets how up to date the result of a query must be. The zero value is Linearizable.
type Consistency = raft.Consistency

// The levels of consistency. docs/reads.md compares them.
const (
	// Linearizable reads reflect every write that was acknowledged before the query began. This is the default.
	Linearizable = raft.Linearizable
	// Stale reads return the local state of the responding server, which may be arbitrarily out of date.
	Stale = raft.Stale
	// Lease reads rely on the leader's lease instead of a heartbeat round. They are linearizable provided that the
	// servers' clocks run at the same rate.
	Lease = raft.Lease
	// Bounded reads reflect all writes acknowledged more than MaxAge ago and all log entries up to MinIndex. Set either
	// field or both.
	Bounded = raft.Bounded
)

// ReadFrom selects the servers that answer queries.
type ReadFrom uint8

const (
	// ReadLeader sends queries to the leader. A Stale query goes to the server that the client is connected to.
	ReadLeader ReadFrom = 0
	// ReadAny sends queries to a randomly chosen server over a connection that is not used for proposals. This spreads
	// the read load of many clients across the cluster. The client switches servers every few minutes, or when its
	// server fails. All consistency levels are supported, because a follower asks the leader for the read index when
	// necessary.
	ReadAny ReadFrom = 1
)

// route is a way to servers: that of proposals, to the leader, and with ReadAny another one for queries.
type route struct {
	any      bool     // no server is better than another
	reads    callList // what goes this way and is neither a proposal nor in flight, and may be sent
	resting  callList // the same, but not to be sent yet: the next one first
	active   *link    // where requests go; nil while there is none
	target   string
	rotation int
	moveAt   time.Duration // when another server is drawn though nothing is wrong with this one
	otherAt  time.Duration // when another server may be tried beside active
	proven   bool          // active has answered a call since another server was tried

	retryAt   time.Duration
	holdUntil time.Duration
	stumbles  int   // failures since the last success, which space out the attempts
	redirects int   // redirects since the last success
	verdicts  int   // servers in a row that can never serve this client
	trouble   error // what kept the last attempt from success; nil after one. For its words alone: its class is another request's
	unled     error // the last ErrNoLeader since a success, in the same way
}

// succeeded forgets the failures before it.
func (r *route) succeeded() {
	r.stumbles, r.redirects, r.verdicts, r.trouble, r.unled = 0, 0, 0, nil, nil
}

// telling returns what to say of a refusal if nothing better comes. A server that waits to be added says that it is not
// born, which is not what is wrong with a group of which another one says that it has no leader.
func (r *route) telling(err error) error {
	switch wire.CodeOf(err) {
	case wire.CodeNoLeader:
		r.unled = err
	case wire.CodeNotReady:
		if r.unled != nil {
			return r.unled
		}
	}
	return err
}

// routes returns those that there are.
func (c *core) routes() []*route {
	if c.near.any {
		return []*route{&c.lead, &c.near}
	}
	return []*route{&c.lead}
}

// routeOf returns which way a call goes.
func (c *core) routeOf(k *call) *route {
	if c.near.any && k.op.queries() {
		return &c.near
	}
	return &c.lead
}

// startNear draws the first server for queries.
func (c *core) startNear() {
	c.near.any = true
	c.near.rotation = c.random.IntN(len(c.addresses))
	c.near.target = c.addresses[c.near.rotation]
}

// moveMin and as much again at most is how long a server that was drawn is kept: one that was down and has come back
// gets its share.
const moveMin = 5 * time.Minute

// rotate aims at another server than the given one, if there is one: at the next, or, where none is better than
// another, at one that is drawn, so that those whose server has failed do not all meet at its neighbour.
func (c *core) rotate(r *route, not string) {
	c.aim(r, func(address string) bool { return address != not })
	r.target = c.addresses[r.rotation]
}

// aim moves a route's rotation to another address that will do; to one that fails only if no other will. It reports
// whether there is one.
func (c *core) aim(r *route, will func(address string) bool) bool {
	n, step := len(c.addresses), 1
	if r.any && n > 2 {
		step += c.random.IntN(n - 1)
	}
	for _, failing := range [...]bool{false, true} {
		for k := range n {
			at := (r.rotation + step + k) % n
			if address := c.addresses[at]; will(address) && failing == c.failing(address) {
				r.rotation = at
				return true
			}
		}
	}
	return false
}

// pause counts a failure and returns how long to wait after it: doubling with every round through the servers, and
// random, so that many clients that lost one leader do not come back together.
func (c *core) pause(r *route) time.Duration {
	rounds := r.stumbles / len(c.addresses)
	r.stumbles++
	return c.backoff(rounds)
}

// backoff returns how long to wait once more, after so many rounds in vain before.
func (c *core) backoff(rounds int) time.Duration {
	rounds = min(rounds, 30)
	d := c.o.BackoffMax
	if c.o.BackoffMin < c.o.BackoffMax>>rounds {
		d = c.o.BackoffMin << rounds
	}
	return c.jitter(d)
}

// jitter returns a random time from half of d to d.
func (c *core) jitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(c.random.Int64N(int64(d/2)+1))
}

// dial has a route use the connection to where it aims, and asks for one if there is none.
func (c *core) dial(r *route) {
	l := c.linkTo(r, r.target)
	if l == nil {
		l = c.open(r, r.target)
	}
	r.active = l
	if r.any {
		r.moveAt = c.now + moveMin + time.Duration(c.random.Int64N(int64(moveMin)))
	}
}

// open asks for a connection.
func (c *core) open(r *route, address string) *link {
	c.conns++
	l := &link{id: c.conns, route: r, address: address, opened: c.now, byID: make(map[uint32]*call)}
	c.links = append(c.links, l)
	r.otherAt, r.proven = c.now+attemptDelay, false
	c.actions.Dials = append(c.actions.Dials, dial{Conn: l.id, Address: address})
	return l
}

// moveOn draws another server when it is time, in between two queries.
func (c *core) moveOn(r *route) {
	if l := r.active; r.any && l != nil && l.up && c.now >= r.moveAt && len(c.addresses) > 1 {
		c.detach(l)
		c.rotate(r, l.address)
	}
}

// Seen returns the highest log index reflected in any answer to this client. See Client.Seen.
func (c *core) Seen() raft.Index { return c.seen }
