package clientcore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A spare is an open connection that carries no calls. A route takes it instead of dialing, and begins with hello as on
// a new connection. So a change of leader needs no TLS handshake (design/clients.md#spare-connections).

const (
	// firstSpareDelay follows the first result, so that a short-lived client opens no spare.
	firstSpareDelay = 5 * time.Second
	// spareDialInterval spreads the handshakes of a crowd over the 10 s that an operator leaves between two restarts.
	spareDialInterval = 8 * time.Second
	// spareCheckInterval is below the usual idle timeouts of proxies.
	spareCheckInterval = 30 * time.Second
	// An address is left alone for sparePauseStep longer after each lost spare, and for sparePauseMax after a refusal.
	sparePauseStep, sparePauseMax = time.Second, 2 * time.Minute
	// sparesFirstFor is how long a route that has no leader prefers the servers with a spare. It covers an election.
	sparesFirstFor = time.Second
	// redialInterval is how long a route retries on the same connections. An address may lead to another machine by then.
	redialInterval = 5 * time.Second
)

var errNoSpare = errors.New("the connection cannot be kept as a spare")

// spares is the core's state for its spare connections.
type spares struct {
	route  route         // has no calls; it is the route of each spare in Core.links
	dialAt time.Duration // when the next spare may be dialed; 0 until the client has been served data
	pauses map[string]sparePause
}

// sparePause delays the next dial of a spare to one address.
type sparePause struct{ length, until time.Duration }

func (c *Core) isSpare(l *link) bool { return l.route == &c.spares.route }

func (c *Core) spareTo(address string) *link { return c.linkTo(&c.spares.route, address) }

func (c *Core) hasReadySpare(address string) bool {
	l := c.spareTo(address)
	return l != nil && l.ready
}

func (c *Core) hasAnyReadySpare() bool { return slices.ContainsFunc(c.addresses, c.hasReadySpare) }

// ownAddress returns an address that leads only to one server, or "" if none is known. Any other may be that of a load
// balancer, where only a new connection reaches another server.
func (c *Core) ownAddress(id uint64, members []wire.ClientAddress) string {
	given := c.options.ByID[raft.ServerID(id)]
	IsShared := false
	for other, address := range c.options.ByID {
		IsShared = IsShared || address == given && uint64(other) != id
	}
	for _, m := range members {
		sharesAddress := func(o wire.ClientAddress) bool { return o.Address == m.Address && o.ID != id }
		replacesGiven := given == "" || c.addressByID[raft.ServerID(id)] == m.Address // The server has moved there.
		if m.ID == id && replacesGiven && !slices.ContainsFunc(members, sharesAddress) {
			return m.Address
		}
	}
	if IsShared {
		return ""
	}
	return given
}

// keepAsSpare turns a link into a spare, if that is possible. Requests of cancelled calls must be answered too, because
// the server ends them only when the connection closes.
func (c *Core) keepAsSpare(l *link) bool {
	if c.shared != nil || !l.ready || l.unanswered != 0 || l.isLocal && !c.isSpare(l) || l.route.redialRound() > l.redialRound {
		return false
	}
	if len(l.hello.SpareServers) == 0 || isOutsider(l.hello) || !c.guard.Accepts(l.hello) {
		return false
	}
	if other := c.spareTo(l.address); other != nil && other != l || l.address != c.ownAddress(l.hello.Server, l.hello.Members) {
		return false
	}
	l.redialRound = l.route.redialRound()
	l.route, l.draining = &c.spares.route, false
	l.output = append(l.output, wire.SpareMark...)
	c.actions.Writable = append(c.actions.Writable, l.id)
	return true
}

// reuseSpare gives a spare to a route. The response to hello proves that the server has removed the mark, so the server
// never closes a connection as a spare while a command is on its way.
func (c *Core) reuseSpare(l *link, r *route) {
	if !l.ready {
		l.route = r
		return
	}
	*l = link{
		id: l.id, route: r, address: l.address, openedAt: c.now, callsBefore: c.lastCallNumber, connected: true, reused: true,
		isLocal: l.isLocal, localPath: l.localPath, output: l.output, roundTrip: l.roundTrip, redialRound: l.redialRound,
	}
	c.sendInternal(l, opHello)
}

// handleSpareHello takes neither members nor doubts about the history from the server, which may be a stray.
func (c *Core) handleSpareHello(l *link, r *wire.ClientResponse) {
	hello := new(wire.ClientHello)
	if r.Err == nil && checkHello(r, hello, &c.cluster) == nil {
		l.setReady(hello)
	}
	if !c.keepAsSpare(l) {
		c.abortLink(l, errNoSpare)
		return
	}
	delete(c.spares.pauses, l.address)
	delete(c.failedAt, l.address)
	c.rememberAddress(l.server, l.address)
}

// handleSpareLoss pauses longest for a server that is full or keeps no spares, where each attempt wastes a handshake.
func (c *Core) handleSpareLoss(l *link, why error) {
	length := min(c.spares.pauses[l.address].length+sparePauseStep, sparePauseMax)
	if errors.Is(why, errNoSpare) || errors.Is(why, wire.ErrBusy) {
		length = sparePauseMax
	}
	if c.spares.pauses == nil {
		c.spares.pauses = make(map[string]sparePause)
	}
	c.spares.pauses[l.address] = sparePause{length: length, until: c.now + c.jitter(length)}
}

// updateSpares follows a new member list. It closes the spares that are not wanted, checks the others, and may dial one.
func (c *Core) updateSpares(hello *wire.ClientHello) {
	var wanted, missing []string
	for _, id := range hello.SpareServers {
		address := c.ownAddress(id, hello.Members)
		wanted = append(wanted, address)
		isConnected := slices.ContainsFunc(c.links, func(l *link) bool {
			return !l.route.anyServer && (l.address == address || uint64(l.server) == id)
		})
		if address != "" && !isConnected && c.now >= c.spares.pauses[address].until {
			missing = append(missing, address)
		}
	}
	maps.DeleteFunc(c.spares.pauses, func(address string, _ sparePause) bool { return !slices.Contains(wanted, address) })
	for _, l := range slices.Clone(c.links) {
		switch {
		case !c.isSpare(l):
		case !slices.Contains(wanted, l.address):
			c.hangUp(l)
		case c.now >= l.lastActivityAt+spareCheckInterval:
			c.reuseSpare(l, l.route)
		}
	}
	if c.spares.dialAt == 0 || c.now < c.spares.dialAt {
		return
	}
	// Do this also without a dial, or all clients would dial a restarted server at their next refresh.
	c.spares.dialAt = c.now + c.jitter(spareDialInterval)
	if len(missing) > 0 {
		c.openLink(&c.spares.route, missing[c.random.IntN(len(missing))])
	}
}

// countRefusedWait adds the time of a refused request to retriedFor. A server may wait long for a leader before it refuses.
// Requests that have waited at the same time count once.
func (r *route) countRefusedWait(sentAt, now time.Duration) {
	r.retriedFor += now - max(sentAt, r.refusedAt)
	r.refusedAt = now
}

// redialRound counts the intervals that the route has spent on retries since its last success.
func (r *route) redialRound() int { return int(r.retriedFor / redialInterval) }
