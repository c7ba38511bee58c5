package clientcore

import (
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A cluster restarted from old copies of its disks keeps its id, but has lost entries that this client has seen. The
// client's session id may now belong to another client, and its bounded queries would wait for an index far beyond the
// end of the log. Such a restart closes all connections. So the client checks for lost entries once on each connection,
// before the first proposal.

// historyState tracks whether the cluster has lost log entries that this client has seen.
type historyState struct {
	doubted    bool   // a server lacks an entry that this client has seen, so the leader must be asked
	losses     uint32 // history losses detected so far; requests sent before the latest cannot prove a new one
	unreported error  // the error for the next call, if history was lost while no call was pending
}

// seen returns the highest index that this client has seen, and the id and token of its oldest session if that session
// has a token. The leader uses them to detect lost history.
func (c *Core) seen() wire.Seen {
	if len(c.sessions) == 0 || c.sessions[0].token == 0 { // later sessions have random ids, and need no token
		return wire.Seen{Index: c.seenIndex}
	}
	return wire.Seen{Index: c.seenIndex, Session: c.sessions[0].id, Token: c.sessions[0].token}
}

// checkHistory asks the leader, if necessary, whether it still has the entries that this client has seen. It reports
// whether the link may carry proposals.
func (c *Core) checkHistory(l *link) bool {
	if c.seen() == (wire.Seen{}) {
		l.historyChecked, c.history.doubted = true, false
	}
	needed := c.history.doubted || !l.historyChecked && c.queuedProposals.length+c.resendCount > 0
	if needed && !l.historyPending && c.maySend(l, 0) {
		l.historyPending = true
		c.sendInternal(l, opCheckHistory)
	}
	return l.historyChecked
}

// handleHistoryCheck handles the response to opCheckHistory. losses is the value of c.history.losses when the check was sent.
func (c *Core) handleHistoryCheck(l *link, err error, losses uint32) {
	l.historyPending = false
	if err != nil && wire.ClassOf(err) != wire.ClassUsage {
		c.rerouteAfterError(l, err)
		return
	}
	// Mark the link as checked even after a usage error, such as a missing access right. Unless that error reports lost
	// history, each proposal will get the same error from the server.
	l.route.resetFailures()
	l.historyChecked, l.busyFailoverAt, c.history.doubted = true, 0, false
	if wire.CodeOf(err) == wire.CodeHistoryLost && losses == c.history.losses {
		c.reportLoss(err)
	}
}

// doubtHistory schedules a history check with the leader, if a server has refused a query because it lacks an entry
// that this client has seen. Usually that server only lags.
func (c *Core) doubtHistory(k *call) {
	if k.consistency.Level == raft.Bounded && k.seenIndex > k.consistency.MinIndex && k.losses == c.history.losses {
		c.history.doubted = true
	}
}

// acceptQueryIndex reports whether a query may use a response from the state at index. If not, it has already failed or
// requeued the call.
func (c *Core) acceptQueryIndex(k *call, index raft.Index) bool {
	if index >= c.seenIndex {
		c.history.doubted = false
	}
	if index >= k.seenIndex || k.losses != c.history.losses {
		return true
	}
	switch k.consistency.Level {
	case raft.Linearizable:
		c.reportLoss(wire.HistoryLostError(k.seenIndex, index))
		return false
	case raft.Lease: // retry as linearizable: a lease depends on clocks, so it cannot prove lost history
		c.unlinkCall(k)
		k.consistency = raft.Consistency{}
		c.requeue(k)
		return false
	}
	return true
}

// reportLoss reports lost history by failing the pending queries and unsent proposals. If there are none, the next query
// or proposal fails instead. The client then continues in the new history, with a new session.
func (c *Core) reportLoss(why error) {
	before := len(c.actions.Dones)
	c.failQueuedProposals(why)
	for _, l := range c.links {
		c.failQueries(&l.inFlight, why)
		c.failQueries(&l.parked, why)
	}
	for _, r := range c.routes() {
		c.failQueries(&r.queued, why)
		c.failQueries(&r.delayed, why)
	}
	c.history = historyState{losses: c.history.losses + 1}
	if len(c.actions.Dones) == before {
		c.history.unreported = why
	}
	c.seenIndex = 0
	for len(c.sessions) > 0 {
		c.dropSession(c.sessions[0])
	}
}

func (c *Core) failQueries(list *callList, why error) {
	for k := list.first; k != nil; {
		next := k.next
		if k.op.isQuery() {
			c.cancelWait(k)
			c.completeCall(k, nil, why)
		}
		k = next
	}
}
