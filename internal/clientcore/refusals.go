package clientcore

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
)

// refusals is a route's unbroken series of permanent refusals. It ends when a server shows that it hosts the group.
type refusals struct {
	count       int      // one server may count several times
	callsBefore uint64   // the arrivalNumber of the last call that started before the series
	tried       []string // the addresses that have refused or failed during the series
	noGroup     error    // the refusal that only waits for an untried server; a call gets it if its deadline comes first
}

func (s *refusals) noteTried(address string) {
	if s.count > 0 && !slices.Contains(s.tried, address) {
		s.tried = append(s.tried, address)
	}
}

// isUntried reports whether the server at an address may still end the route's series of refusals.
func (c *Core) isUntried(r *route, address string) bool {
	return !slices.Contains(r.refusals.tried, address) && !c.hasFailedRecently(address)
}

// usesUntriedServer reports whether the route is connected to a server that has not refused it, and so may host the group.
func (c *Core) usesUntriedServer(r *route) bool {
	return r.active != nil && r.active.ready && !slices.Contains(r.refusals.tried, r.active.address)
}

// handlePermanentRefusal switches away from a server that can never serve this client. Once every known server has
// refused in a row or is unreachable, retrying is pointless, so the queued calls fail.
func (c *Core) handlePermanentRefusal(l *link, why error) {
	r := l.route
	if r.refusals.count == 0 {
		r.refusals.callsBefore = l.callsBefore
	}
	r.refusals.count++
	c.leaveServer(l)
	r.lastError = why
	all := r.refusals.count >= len(c.addresses)
	mayPass := c.shared != nil && c.shared.noteRefusal(why, all, r.refusals.callsBefore)
	switch {
	case !all:
	case mayPass:
		r.refusals = refusals{}
	case wire.CodeOf(why) == wire.CodeNoGroup && slices.ContainsFunc(c.addresses, func(a string) bool { return c.isUntried(r, a) }):
		// Servers with an open connection can refuse many times during one dial of the server that hosts the group.
		r.refusals.noGroup = why
	default:
		r.refusals = refusals{}
		c.failQueuedCalls(r, why)
	}
}
