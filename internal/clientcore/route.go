package clientcore

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ReadFrom selects the servers that answer queries.
type ReadFrom uint8

// Package client documents these choices.
const (
	ReadLeader ReadFrom = 0
	ReadAny    ReadFrom = 1
)

// route chooses the server for a class of calls and holds their retry state. Every core has a route to the leader. With
// ReadAny, a second route carries the queries.
type route struct {
	anyServer        bool     // any server can serve this route's calls
	queued           callList // calls other than proposals that are ready to be sent
	delayed          callList // calls that wait for their backoff, earliest first
	active           *link    // the link that carries new calls, or nil
	target           string
	addressIndex     int
	rebalanceAt      time.Duration // when the read route moves to another server to spread the load
	nextCandidateAt  time.Duration // when the next candidate link may be dialed
	activeServedCall bool          // the active link has served a call since the latest dial

	retryAt     time.Duration
	pausedUntil time.Duration
	failures    int   // failures since the last success; they determine the backoff
	redirects   int   // redirects since the last success
	fullError   error // the latest refusal of a connection by a full server since then
	refusals    refusals
	// lastError is why the latest attempt failed, or nil after a success. It may belong to a different call, so use
	// only its text and never its class.
	lastError     error
	noLeaderError error // the latest ErrNoLeader since the last success
	// busyFailovers counts the busy servers that the route has left since a call was last served.
	busyFailovers int

	retriedFor        time.Duration // the time in retry delays and refused requests since the cluster last served a call
	refusedAt         time.Duration // when a request was last refused
	handshakeTimeouts int           // accepted connections that have timed out since the last success
}

// resetFailures clears the retry state after a success.
func (r *route) resetFailures() {
	r.failures, r.redirects, r.refusals, r.lastError, r.noLeaderError = 0, 0, refusals{}, nil, nil
	r.retriedFor, r.handshakeTimeouts = 0, 0
	r.fullError = nil
}

// mostUsefulError returns the error to report if the call times out. It prefers an earlier ErrNoLeader to ErrNotReady,
// because a server that is waiting to be added returns ErrNotReady no matter what is wrong with the group.
func (r *route) mostUsefulError(err error) error {
	switch wire.CodeOf(err) {
	case wire.CodeNoLeader:
		r.noLeaderError = err
	case wire.CodeNotReady:
		if r.noLeaderError != nil {
			return r.noLeaderError
		}
	}
	return err
}

// routes returns the routes that are in use.
func (c *Core) routes() []*route {
	if c.readRoute.anyServer {
		return []*route{&c.leaderRoute, &c.readRoute}
	}
	return []*route{&c.leaderRoute}
}

// routeOf returns the route that carries a call.
func (c *Core) routeOf(k *call) *route {
	if c.readRoute.anyServer && k.op.isQuery() {
		return &c.readRoute
	}
	return &c.leaderRoute
}

// initReadRoute enables the read route and chooses its first server at random.
func (c *Core) initReadRoute() {
	c.readRoute.anyServer = true
	c.readRoute.addressIndex = c.random.IntN(len(c.addresses))
	c.readRoute.target = c.addresses[c.readRoute.addressIndex]
}

// rebalanceIntervalMin is the shortest time for which the read route keeps a healthy server. The longest is twice that.
// Switching gives a server that was restarted its share of the readers again.
const rebalanceIntervalMin = 5 * time.Minute

// targetNextServer points the route at a server other than the given one, if there is another. The leader route takes
// the next address. The read route takes a random one, so that the clients of a failed server do not all move to the
// same neighbour.
func (c *Core) targetNextServer(r *route, not string) {
	c.selectAddress(r, func(address string) bool { return address != not })
	r.target = c.addresses[r.addressIndex]
}

// selectAddress advances the route's addressIndex to an address that the filter accepts, and reports whether there is
// one. After a permanent refusal it prefers the servers that it has not tried. Otherwise the leader route at first prefers
// an address with a spare. It selects an unreachable address only if there is no other.
func (c *Core) selectAddress(r *route, will func(address string) bool) bool {
	n, step := len(c.addresses), 1
	if r.anyServer && n > 2 {
		step += c.random.IntN(n - 1)
	}
	isReachable := func(address string) bool { return !c.isUnreachable(address) }
	isPreferred := func(address string) bool {
		if r.refusals.count > 0 {
			return c.isUntried(r, address) && isReachable(address)
		}
		return c.hasReadySpare(address) && !r.anyServer && r.retriedFor < sparesFirstFor
	}
	for _, suits := range [...]func(string) bool{isPreferred, isReachable, c.isUnreachable} {
		for k := range n {
			at := (r.addressIndex + step + k) % n
			if address := c.addresses[at]; will(address) && suits(address) {
				r.addressIndex = at
				return true
			}
		}
	}
	return false
}

// passesPerDoubling keeps the delay short compared with the time that a call has waited, so that it oversleeps no election.
const passesPerDoubling = 4

// nextRetryDelay counts a failure and returns the delay before the next attempt. The delay doubles after a few passes
// through all servers. It has jitter, so that the clients of a failed leader do not all retry at the same moment.
func (c *Core) nextRetryDelay(r *route) time.Duration {
	rounds := r.failures / (passesPerDoubling * len(c.addresses))
	r.failures++
	if c.shared != nil {
		c.shared.noteFailure(r)
	}
	delay := c.backoff(rounds)
	r.retriedFor += delay
	return delay
}

// backoff returns the delay after the given number of unsuccessful rounds.
func (c *Core) backoff(rounds int) time.Duration {
	rounds = min(rounds, 30)
	d := c.options.BackoffMax
	if c.options.BackoffMin < c.options.BackoffMax>>rounds {
		d = c.options.BackoffMin << rounds
	}
	return c.jitter(d)
}

// jitter returns a random time from half of d to d.
func (c *Core) jitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(c.random.Int64N(int64(d/2)+1))
}

// connectRoute makes the link to the route's target active. It dials if there is no such link yet.
func (c *Core) connectRoute(r *route) {
	l := c.linkTo(r, r.target)
	if l == nil {
		l = c.openLink(r, r.target)
	}
	r.active = l
	if r.anyServer {
		r.rebalanceAt = c.now + rebalanceIntervalMin + time.Duration(c.random.Int64N(int64(rebalanceIntervalMin)))
	}
}

// openLink gives the route a link. Unless there is a spare, it asks the caller of Actions to dial.
func (c *Core) openLink(r *route, address string) *link {
	r.nextCandidateAt, r.activeServedCall = c.now+dialStagger, false
	if l := c.spareTo(address); l != nil {
		c.reuseSpare(l, r)
		return l
	}
	c.lastConnID++
	l := &link{id: c.lastConnID, route: r, address: address, openedAt: c.now, lastActivityAt: c.now, callsBefore: c.lastCallNumber}
	l.redialRound = r.redialRound()
	c.links = append(c.links, l)
	c.actions.Dials = append(c.actions.Dials, Dial{Conn: l.id, Address: address})
	return l
}

// rebalanceRoute moves the read route to a random other server once rebalanceAt has passed.
func (c *Core) rebalanceRoute(r *route) {
	if l := r.active; r.anyServer && l != nil && l.ready && c.now >= r.rebalanceAt && len(c.addresses) > 1 {
		c.startDraining(l)
		c.targetNextServer(r, l.address)
	}
}

// Seen returns the highest log index reflected in any answer to this client. See Client.Seen.
func (c *Core) Seen() raft.Index {
	c.takeOverSeen()
	return c.seenIndex
}
