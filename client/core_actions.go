package client

// ConnID identifies a connection. The Core never uses an id twice.
//
// Deprecated: Use clientcore.ConnID.
type ConnID uint64

// Actions lists the work that the caller must perform for a Core. Process the fields in the order in which they are
// declared. The contents are valid until the next event is reported to the Core.
//
// Deprecated: Use clientcore.Actions.
type Actions struct {
	// Hangups lists the connections to close and the dials to abort. The Core ignores further events for them.
	Hangups []ConnID
	// Dials lists the connections to open. Report each outcome with Core.Connected or Core.Disconnected.
	Dials []Dial
	// Writable lists the connections with pending output, which Core.TakeOutput returns. A connection may be listed
	// again before you have taken its output.
	Writable []ConnID
	// Dones lists the calls that have completed. Each call is reported exactly once.
	Dones []Done
}

// Dial asks the caller to open a connection to a server.
//
// Deprecated: Use clientcore.Dial.
type Dial struct {
	Conn    ConnID
	Address string
}

// Done is the result of a call.
//
// Deprecated: Use clientcore.Done.
type Done struct {
	// Tag is the tag that Start was given.
	Tag any
	// Result is the result of a command or query, or the encoded response for any other operation. It aliases the
	// message passed to Core.Received, so copy it before you reuse the message's buffer.
	Result []byte
	Err    error
}
