package client

import (
	"fmt"
	"reflect"
)

// BusyGroups describes what the groups of a client still have in flight, and their timers. It reads the multiplexer's
// private fields, and panics if one of them no longer exists.
func BusyGroups(c *Client) (busy []string) {
	h := c.groupHub()
	h.mu.Lock()
	defer h.mu.Unlock()
	mux := reflect.ValueOf(h.mux).Elem()
	for _, g := range mux.FieldByName("timers").Seq2() {
		busy = append(busy, fmt.Sprintf("group %d has a timer", g.Elem().FieldByName("id").Uint()))
	}
	for address, pointer := range mux.FieldByName("sockets").Seq2() {
		s := pointer.Elem()
		pending, requests, bytes := s.FieldByName("pending").Len(), s.FieldByName("requests").Int(), s.FieldByName("bytes").Int()
		if pending > 0 || requests+bytes > 0 {
			busy = append(busy, fmt.Sprintf("%s: %d pending, %d requests, %d bytes", address.String(), pending, requests, bytes))
		}
	}
	return busy
}
