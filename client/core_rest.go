package client

// handleBehindError retries a query that was refused with ErrBehind. If any server can answer the query, the route
// moves to another server, and the old link stays open until its other calls have completed. If the query needs the
// leader, the error only means that the requested index does not exist yet, so only this query is delayed.
func (c *core) handleBehindError(l *link, k *call) {
	r := l.route
	switch {
	case l != r.active: // the route has already moved to another server
		c.requeue(k)
	case r.anyServer, k.consistency.Level == Stale:
		c.requeue(k)
		r.lastError = k.lastError
		c.leaveServer(l)
		l.drainDeadline = never
	default:
		c.delayCall(k)
	}
}

// requeue returns an unlinked call to its queue, to be sent as a new request.
func (c *core) requeue(k *call) {
	k.state, k.link, k.session, k.sequence = callQueued, nil, 0, 0
	c.queueOf(k).insertByArrival(k)
}

// delayCall sets an unlinked call aside until its backoff expires. The other calls on the route are not delayed.
func (c *core) delayCall(k *call) {
	k.state, k.link = callDelayed, nil
	k.delayedUntil = c.now + c.backoff(k.delayCount)
	k.delayCount++
	resting := &c.routeOf(k).delayed
	after := resting.last
	for after != nil && after.delayedUntil > k.delayedUntil {
		after = after.prev
	}
	resting.insert(after, k)
}

// requeueDelayedCalls queues the delayed calls whose backoff has expired.
func (c *core) requeueDelayedCalls(r *route) {
	for k := r.delayed.first; k != nil && k.delayedUntil <= c.now; k = r.delayed.first {
		c.unlinkCall(k)
		c.requeue(k)
	}
}
