package clientcore

import (
	"errors"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Every query is first sent as an ordinary request. If the server answers "not yet", the client resends it as a wait request and
// moves the call to link.parked. A parked call does not count as in flight, so it delays no other call and does not make the
// server look slow. If the wait request ends without an answer, the call is retried as an ordinary query.

// handleNotYet handles an error response, and reports whether it was "not yet".
func (c *Core) handleNotYet(l *link, k *call, err error) bool {
	var notYet *wire.NotYetError
	if !k.op.isQuery() || k.state != callInFlight || !errors.As(err, &notYet) {
		return false
	}
	if !c.acceptQueryIndex(k, notYet.Index) {
		return true
	}
	switch k.consistency.Level {
	case raft.Stale: // set MinIndex, so that a retry on another server cannot read an older state
		k.consistency, k.anyServer = raft.Consistency{Level: raft.Bounded, MinIndex: max(notYet.Index, 1)}, true
	case raft.Linearizable, raft.Lease: // only these count as success: at other levels, a leaderless server may refuse the wait
		c.recordSuccess(k)
	}
	k.lastError = nil
	c.unlinkCall(k)
	if l != l.route.active {
		c.delayCall(k)
		return true
	}
	c.park(l, k, notYet.Index)
	return true
}

// park sends the wait request for a query that got the response "not yet". The state at index satisfies the query's
// consistency, and so does every later one. The request therefore needs no confirmation by the leader.
func (c *Core) park(l *link, k *call, index raft.Index) {
	k.state, k.link = callParked, l
	l.parked.push(k)
	l.callsByID.add(k)
	c.write(l, &wire.ClientRequest{
		ID: k.requestID, Method: wire.MethodWait, Group: c.options.Group, Body: k.body, Indexed: true, Any: true,
		Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: max(index, 1)},
	}, nil)
}

// cancelWait notifies the server that nobody waits for k any more, if k is a query that the server has.
func (c *Core) cancelWait(k *call) {
	if k.state == callParked || k.state == callInFlight && k.op.isQuery() {
		c.write(k.link, &wire.ClientRequest{Notification: true, Method: wire.MethodWaitCancel, WaitID: k.requestID}, nil)
	}
}

// handleReturnedWait handles a wait request that the server has refused, or ended without an answer. It retries the query
// unless the error is ErrTooManyWaiters.
func (c *Core) handleReturnedWait(l *link, k *call, err error) {
	if wire.CodeOf(err) == wire.CodeTooManyWaiters {
		c.completeCall(k, nil, err)
		return
	}
	k.lastError = l.route.mostUsefulError(err)
	c.unlinkCall(k)
	c.requeue(k)
	c.rerouteAfterError(l, err)
}

// unparkCalls requeues the waiting queries of a link that the route no longer uses. The server drops their wait requests
// when the connection closes.
func (c *Core) unparkCalls(l *link) {
	for k := l.parked.first; k != nil; k = l.parked.first {
		c.unlinkCall(k)
		c.requeue(k)
	}
}
