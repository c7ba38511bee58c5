package client

import "fmt"

// BusyGroups describes what the groups of a client still have in flight, and their timers.
func BusyGroups(c *Client) (busy []string) {
	h := c.groupHub()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, g := range h.mux.timers {
		busy = append(busy, fmt.Sprintf("group %d has a timer", g.id))
	}
	for address, s := range h.mux.sockets {
		if len(s.pending)+s.requests+s.bytes > 0 {
			busy = append(busy, fmt.Sprintf("%s: %d pending, %d requests, %d bytes", address, len(s.pending), s.requests, s.bytes))
		}
	}
	return busy
}
