package clients

import "github.com/oarlock/oarlock/internal/wire"

// Caller returns the sender of this request. Call it before Complete.
func (c *Call) Caller() wire.Caller { return wire.Caller{Connection: &c.conn.departures, ID: c.id} }

// isAbandoned implements wire.Departures.Has.
func (k *connection) isAbandoned(id uint32) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.closed || k.cancelled[id]
}

// markCancelled records that nobody waits for a request. The caller holds mu.
func (k *connection) markCancelled(id uint32) {
	// A cancellation that has crossed its response stays in the map. Forgetting one only lets a query run in vain.
	if k.cancelled == nil || len(k.cancelled)/2 >= k.service.options.OutstandingMax || k.outstanding == 0 {
		k.cancelled = make(map[uint32]bool)
	}
	k.cancelled[id] = true
	k.departures.Any.Store(true)
}
