package client

import (
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// How a client knows where servers are: from its options, from hints, and from the members that each answer to hello
// names. It asks for those again and again, because servers may all be replaced while a client has nothing to do.

const (
	// addressesMax bounds how many addresses are learned.
	addressesMax = 64
	// lookMin is how often a client with calls asks who the members are. Without any the pause doubles up to lookMax.
	lookMin, lookMax = time.Second, 10 * time.Second
	// failedFor is how long an address that could not be reached is tried after all others.
	failedFor = 5 * time.Second
)

// learn adds an address to those that are tried. Where there is no room it takes the place of the one that was
// learned first; the client's own list stays.
func (c *core) learn(address string) {
	if address == "" || slices.Contains(c.addresses, address) {
		return
	}
	if len(c.addresses) >= addressesMax {
		if c.given >= addressesMax {
			return
		}
		c.addresses = slices.Delete(c.addresses, c.given, c.given+1)
	}
	c.addresses = append(c.addresses, address)
}

// meet takes the members that a server has named. A client that looks at one server, and asks for nothing but what
// that one has, stays with it. A server whose address the options give is reached there, unless that fails.
func (c *core) meet(members []wire.ClientAddress) {
	c.named = c.named[:0]
	clear(c.moved)
	for _, m := range members[:min(len(members), addressesMax)] {
		given := c.o.ByID[raft.ServerID(m.ID)]
		switch _, failed := c.failed[given]; {
		case given == "" || failed:
			c.named = append(c.named, m.Address)
		case given != m.Address:
			c.moved[given] = m.Address
		}
	}
	if c.roams {
		c.roam()
	}
}

// wants takes a call's wish: whatever is more than one server's own view may be anybody's to answer.
func (c *core) wants(k *call) {
	if k.op != OpStatus && k.consistency.Level != Stale {
		c.roam()
	}
}

// roam has every server tried that was named.
func (c *core) roam() {
	c.roams = true
	for _, address := range c.named {
		c.learn(address)
	}
	c.named = c.named[:0]
}

// lookAt returns when the client asks for the members again.
func (c *core) lookAt() time.Duration {
	if !c.roams || c.looking || c.o.still {
		return never
	}
	return c.lookDue
}

// look asks a server to which there is a connection for the members. Without one, the leader's route makes it: see
// wanted.
func (c *core) look() {
	if c.now < c.lookAt() {
		return
	}
	for _, r := range c.routes() {
		if l := r.active; l != nil && l.up {
			c.looking = true
			c.sendOwn(l, opHello)
			return
		}
	}
}

// lookLater puts off when the client asks next. The pauses are random, so that many clients do not ask together.
func (c *core) lookLater() {
	c.lookDue = c.now + c.jitter(c.lookPause)
	c.lookPause = min(2*c.lookPause, lookMax)
}

// lookSoon is called when the client is used.
func (c *core) lookSoon() {
	c.lookPause = lookMin
	c.lookDue = min(c.lookDue, c.now+lookMin)
}

// lookAfterLoss has an idle client find the other servers when it has lost one, while they are still there. One that
// loses every connection soon is not wanted, and does not insist.
func (c *core) lookAfterLoss(l *link) {
	if l.up && c.now-l.opened > lookMax {
		c.lookPause = lookMin
	}
	c.lookLater()
}

// whereIs returns the address at which the server that a hint names is tried next; empty: it is not known. An address
// from the options comes first, then where the server was reached before, and last what the hint says: servers may
// know each other by addresses that clients cannot use. An address that has just failed gives way to the others,
// because servers move.
func (c *core) whereIs(hint *wire.NotLeaderError) (address string) {
	known := [...]string{c.o.ByID[hint.Leader], c.byID[hint.Leader], hint.Address}
	for _, one := range known {
		if one != "" && !c.failing(one) {
			return one
		}
	}
	for _, one := range known {
		delete(c.failed, one) // none is better than another: begin anew
		if address == "" {
			address = one
		}
	}
	return address
}

// failing reports whether an address could not be reached lately, or an attempt at it takes long.
func (c *core) failing(address string) bool {
	if at, failed := c.failed[address]; failed && c.now < at+failedFor {
		return true
	}
	for _, l := range c.links {
		if l.address == address && !l.up && c.now >= l.opened+attemptDelay {
			return true
		}
	}
	return false
}

// fails notes that an address could not be reached. Its server may have moved.
func (c *core) fails(address string) {
	c.unknow(address)
	maps.DeleteFunc(c.failed, func(_ string, at time.Duration) bool { return c.now >= at+failedFor })
	c.failed[address] = c.now
	if moved := c.moved[address]; moved != "" && c.roams {
		c.learn(moved)
	}
}
