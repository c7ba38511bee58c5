package monitor

import (
	"net"
	"net/http"
	"sync"
	"time"
)

// evictAfter is how long a connection may stay in each state before it may be closed to make room for another. An idle
// connection can be closed at once, because its client reconnects. A new connection needs time to send its request, and
// an active one needs time for /readyz to answer.
var evictAfter = map[http.ConnState]time.Duration{
	http.StateIdle: 0, http.StateNew: 250 * time.Millisecond, http.StateActive: time.Second,
}

// connectionTable closes a connection whenever a port reaches connectionsMax, so that a new one can be accepted. Otherwise
// clients that merely stay connected would lock out the health checks, and a supervisor would restart a healthy server.
type connectionTable struct {
	mu    sync.Mutex
	open  map[net.Conn]connectionState
	retry *time.Timer
}

type connectionState struct {
	evictAt time.Time // the earliest time at which the connection may be closed
	active  bool
}

// precedes reports whether c must be closed before o. Connections with a running request, such as a profile, come last.
func (c connectionState) precedes(o connectionState) bool {
	if c.active != o.active {
		return o.active
	}
	return c.evictAt.Before(o.evictAt)
}

// setState is the http.Server's ConnState callback. It records the state, and evicts a connection if necessary.
func (t *connectionTable) setState(conn net.Conn, state http.ConnState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, known := t.open[conn]
	if grace, open := evictAfter[state]; !open {
		delete(t.open, conn)
	} else if known || state == http.StateNew { // Ignore state changes of a connection that was already evicted.
		t.open[conn] = connectionState{time.Now().Add(grace), state == http.StateActive}
	}
	t.evict()
}

// evict closes one connection if connectionsMax are open. If it is too early to close that connection, evict schedules a
// retry. The caller holds t.mu.
func (t *connectionTable) evict() {
	if t.retry != nil {
		t.retry.Stop()
	}
	if len(t.open) < connectionsMax {
		return
	}
	var first net.Conn
	for conn, c := range t.open {
		if first == nil || c.precedes(t.open[first]) {
			first = conn
		}
	}
	if wait := time.Until(t.open[first].evictAt); wait > 0 {
		t.retry = time.AfterFunc(wait, func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.evict()
		})
		return
	}
	delete(t.open, first)
	_ = first.Close() // Close fails only if the connection is already closed.
}
