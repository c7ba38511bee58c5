package client

import (
	"errors"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Every query is first sent as an ordinary one. If the server answers "not yet", the client sends it again as a wait
// request, and the call is parked: it leaves the calls in flight, so that it delays no other call and its duration says
// nothing about the server. Whatever ends the wait request without an answer makes the call an ordinary query again.

// handleNotYet handles an error response, and reports whether it was "not yet".
func (c *core) handleNotYet(l *link, k *call, err error) bool {
	var notYet *wire.NotYetError
	if !k.op.isQuery() || k.state != callInFlight || !errors.As(err, &notYet) {
		return false
	}
	if !c.acceptQueryIndex(k, notYet.Index) {
		return true
	}
	switch k.consistency.Level {
	case Stale: // the next server must not be behind this one
		k.consistency, k.anyServer = Consistency{Level: Bounded, MinIndex: max(notYet.Index, 1)}, true
	case Linearizable, Lease: // at the other levels, the server may be without a leader and refuse the wait request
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

// park sends the wait request for an unlinked query. The state at index satisfies the query's consistency, and so does
// every later one. The request therefore needs no confirmation by the leader.
func (c *core) park(l *link, k *call, index raft.Index) {
	k.state, k.link = callParked, l
	l.parked.push(k)
	l.callsByID.add(k)
	c.write(l, &wire.ClientRequest{
		ID: k.requestID, Method: wire.MethodWait, Group: c.options.Group, Body: k.body, Indexed: true, Any: true,
		Consistency: Consistency{Level: Bounded, MinIndex: max(index, 1)},
	}, nil)
}

// cancelWait tells the server that nobody waits for a parked call any more.
func (c *core) cancelWait(k *call) {
	if k.state == callParked {
		c.write(k.link, &wire.ClientRequest{Notification: true, Method: wire.MethodWaitCancel, WaitID: k.requestID}, nil)
	}
}

// handleReturnedWait handles a wait request that the server has refused or given back.
func (c *core) handleReturnedWait(l *link, k *call, err error) {
	if wire.CodeOf(err) == wire.CodeTooManyWaiters {
		c.completeCall(k, nil, err)
		return
	}
	k.lastError = l.route.mostUsefulError(err)
	c.unlinkCall(k)
	c.requeue(k)
	c.rerouteAfterError(l, err)
}

// unparkCalls queues the parked calls of a link that the route leaves. Their wait requests end with the connection.
func (c *core) unparkCalls(l *link) {
	for k := l.parked.first; k != nil; k = l.parked.first {
		c.unlinkCall(k)
		c.requeue(k)
	}
}
