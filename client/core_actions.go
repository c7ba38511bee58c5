package client

// connID identifies a connection. The core never uses an id twice.
type connID uint64

// actions lists the work that the caller must perform for a core. Process the fields in the order in which they are
// declared. The contents are valid until the next event is reported to the core.
type actions struct {
	// Hangups lists the connections to close and the dials to abort. The core ignores further events for them.
	Hangups []connID
	// Dials lists the connections to open. Report each outcome with core.Connected or core.Disconnected.
	Dials []dial
	// Writable lists the connections with pending output, which core.TakeOutput returns. A connection may be listed
	// again before you have taken its output.
	Writable []connID
	// Dones lists the calls that have completed. Each call is reported exactly once.
	Dones []done
}

// dial asks the caller to open a connection to a server.
type dial struct {
	Conn    connID
	Address string
}

// done is the result of a call.
type done struct {
	// Tag is the tag that Start was given.
	Tag any
	// Result is the result of a command or query, or the encoded response for any other operation. It aliases the
	// message passed to core.Received, so copy it before you reuse the message's buffer.
	Result []byte
	Err    error
}
