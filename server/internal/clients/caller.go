package clients

// Caller identifies the sender of a query. Unlike a Call, it stays valid after the response. The zero value never leaves.
type Caller struct {
	conn *connection
	id   uint32
}

// Caller returns the sender of this request. Call it before Complete.
func (c *Call) Caller() Caller { return Caller{c.conn, c.id} }

// HasLeft reports whether the client has cancelled the request, or can no longer receive the response.
func (c Caller) HasLeft() bool {
	k := c.conn
	if k == nil || !k.hasAbandoned.Load() {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.closed || k.cancelled[c.id]
}

// markCancelled records that nobody waits for a request. The caller holds mu.
func (k *connection) markCancelled(id uint32) {
	// A cancellation that has crossed its response stays in the map. Forgetting one only lets a query run in vain.
	if k.cancelled == nil || len(k.cancelled)/2 >= k.service.options.OutstandingMax || k.outstanding == 0 {
		k.cancelled = make(map[uint32]bool)
	}
	k.cancelled[id] = true
	k.hasAbandoned.Store(true)
}
