package clientcore

import (
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The client learns server addresses from its options, from redirects, and from the member list in each response to
// hello. It refreshes that list periodically, because all servers may be replaced while the client is idle.

const (
	// addressesMax limits the number of addresses that the client remembers.
	addressesMax = 64
	// refreshIntervalMin is how often a client that is in use requests the member list. While the client is idle, the
	// interval doubles up to refreshIntervalMax.
	refreshIntervalMin, refreshIntervalMax = time.Second, 10 * time.Second
	// failureMemory is how long the client avoids an address after failing to reach it.
	failureMemory = 5 * time.Second
)

// addAddress adds an address to the list of servers to try. If the list is full, it evicts the oldest learned address.
// Configured addresses are never evicted.
func (c *Core) addAddress(address string) {
	if address == "" || slices.Contains(c.addresses, address) {
		return
	}
	if len(c.addresses) >= addressesMax {
		if c.configuredCount >= addressesMax {
			return
		}
		c.addresses = slices.Delete(c.addresses, c.configuredCount, c.configuredCount+1)
	}
	c.addresses = append(c.addresses, address)
}

// recordHello stores what a server has reported in a response to hello.
func (c *Core) recordHello(l *link, hello *wire.ClientHello) {
	if !isOutsider(hello) {
		c.searchDials = 0
	}
	if c.directory != nil {
		c.directory.noteHello(l.address, hello)
	}
	c.recordMembers(hello.Members)
}

// followDirectory takes over the addresses that the client has learned on its other connections.
func (c *Core) followDirectory() {
	if d := c.directory; d != nil && c.directoryVersion != d.version.Load() {
		c.directoryVersion = d.version.Load()
		c.recordMembers(d.recent(addressesMax / 2))
	}
}

// recordMembers stores the member addresses that a server has reported. The client uses them only once discovery is
// enabled. If the options give an address for a member, the client uses the reported one only after the configured one
// has failed.
func (c *Core) recordMembers(members []wire.ClientAddress) {
	c.deferredAddresses = c.deferredAddresses[:0]
	clear(c.movedAddresses)
	for _, m := range members[:min(len(members), addressesMax)] {
		given := c.options.ByID[raft.ServerID(m.ID)]
		switch _, failed := c.failedAt[given]; {
		case given == "" || failed:
			c.deferredAddresses = append(c.deferredAddresses, m.Address)
		case given != m.Address:
			c.movedAddresses[given] = m.Address
		}
	}
	if c.usesAllMembers {
		c.enableDiscovery()
	}
}

// asksForOwnView reports whether a server can answer the call without its cluster.
func (k *call) asksForOwnView() bool { return k.op == OpStatus || k.consistency.Level == raft.Stale }

// enableDiscoveryFor enables discovery unless the call asks only for one server's own view. A client that only requests
// a status or stale reads must keep to its configured servers, or it would report on the wrong server.
func (c *Core) enableDiscoveryFor(k *call) {
	if !k.asksForOwnView() || c.directory != nil && c.directory.usesAllMembers.Load() {
		c.enableDiscovery()
	}
}

// enableDiscovery makes the client use all member addresses that servers report.
func (c *Core) enableDiscovery() {
	c.usesAllMembers = true
	for _, address := range c.deferredAddresses {
		c.addAddress(address)
	}
	c.deferredAddresses = c.deferredAddresses[:0]
}

// nextRefreshAt returns when the client next requests the member list.
func (c *Core) nextRefreshAt() time.Duration {
	if !c.usesAllMembers || c.refreshPending || c.options.noMemberRefresh {
		return Never
	}
	return c.refreshDue
}

// refreshMembers requests the member list on an open connection, if a refresh is due. If no connection is open, hasWork
// makes the leader route open one.
func (c *Core) refreshMembers() {
	if c.now < c.nextRefreshAt() {
		return
	}
	for _, r := range c.routes() {
		if l := r.active; l != nil && l.ready {
			c.refreshPending = true
			c.sendInternal(l, opHello)
			return
		}
	}
}

// scheduleRefresh sets the time of the next refresh. The delay has jitter, so that many clients do not refresh at the
// same moment.
func (c *Core) scheduleRefresh() {
	c.refreshDue = c.now + c.jitter(c.refreshInterval)
	c.refreshInterval = min(2*c.refreshInterval, refreshIntervalMax)
}

// shortenRefreshInterval returns to the shortest refresh interval. It is called whenever a call starts.
func (c *Core) shortenRefreshInterval() {
	c.refreshInterval = refreshIntervalMin
	c.refreshDue = min(c.refreshDue, c.now+refreshIntervalMin)
}

// searchMember makes an idle client try each address once, until a member answers. The client must not wait for the next
// refresh, because the servers that it knows may be replaced by then.
func (c *Core) searchMember() { c.searchDials, c.refreshDue = len(c.addresses), c.now }

// scheduleRefreshAfterLoss starts or continues the search for a member. A short-lived connection starts none, so that
// servers that accept and then drop this client are not dialed in a loop.
func (c *Core) scheduleRefreshAfterLoss(l *link) {
	c.followDirectory()
	hasLasted := l.ready && c.now-l.openedAt >= refreshIntervalMin
	switch {
	case hasLasted && c.hasAnyReadySpare(): // Members remain, and a crowd that asked them at once would delay its own calls.
		c.refreshInterval, c.searchDials = refreshIntervalMin, len(c.addresses)
		c.refreshDue = min(c.refreshDue, c.now+c.jitter(refreshIntervalMin))
	case hasLasted:
		c.refreshInterval = refreshIntervalMin
		c.searchMember()
	case c.searchDials > 0:
		c.searchDials, c.refreshDue = c.searchDials-1, c.now
	default:
		c.scheduleRefresh()
	}
}

// resolveHint returns the address to try for the leader that a redirect names, or "" if none is known. It prefers the
// configured address, then the address at which that server was last reached, and then the address in the hint, because
// servers may know each other by addresses that clients cannot use. It skips an address that has just failed, because
// the server may have moved.
func (c *Core) resolveHint(hint *wire.NotLeaderError) (address string) {
	known := [...]string{c.options.ByID[hint.Leader], c.addressByID[hint.Leader], hint.Address}
	if c.shared != nil && c.shared.failedRounds%8 < 4 { // only in some rounds: a replaced server may still answer at its old address
		known[1] = c.shared.mux.directory.reachedAt(hint.Leader)
	}
	for _, one := range known {
		if one != "" && !c.isUnreachable(one) {
			return one
		}
	}
	for _, one := range known {
		delete(c.failedAt, one) // all candidates have failed, so give each another chance
		if address == "" {
			address = one
		}
	}
	return address
}

// isUnreachable reports whether an address has failed recently, or a connection attempt to it is taking long.
func (c *Core) isUnreachable(address string) bool {
	if c.hasFailedRecently(address) {
		return true
	}
	for _, l := range c.links {
		if l.address == address && !l.ready && c.now >= l.openedAt+dialStagger {
			return true
		}
	}
	return false
}

func (c *Core) hasFailedRecently(address string) bool {
	at, failed := c.failedAt[address]
	return failed && c.now < at+failureMemory
}

// markUnreachable records that an address could not be reached. The server may have moved, so the client adds the
// address that the cluster reports for it.
func (c *Core) markUnreachable(address string) {
	c.forgetAddress(address)
	maps.DeleteFunc(c.failedAt, func(_ string, at time.Duration) bool { return c.now >= at+failureMemory })
	c.failedAt[address] = c.now
	if moved := c.movedAddresses[address]; moved != "" && c.usesAllMembers {
		c.addAddress(moved)
	}
}
