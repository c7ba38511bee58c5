// Package clients serves client connections. It accepts them, passes each request to a Backend, and writes the
// responses in order of completion. It enforces timeouts and limits on connections, pending requests and unread
// responses. See docs/spec/client-protocol.md for the protocol.
//
// Each connection has two goroutines: one reads requests, and the other writes the queued responses.
package clients
