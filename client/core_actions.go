package client

// ConnID identifies a connection. The Core never uses an id twice.
//
// Deprecated: Use clientcore.ConnID.
type ConnID uint64

// Actions is what the owner of a Core must do, in the order of the fields. It is valid until the next event.
//
// Deprecated: Use clientcore.Actions.
type Actions struct {
	// Hangups are connections, or attempts to connect, to close. The Core ignores further events for them.
	Hangups []ConnID
	// Dials are connections to make. Report Connected or Disconnected for each.
	Dials []Dial
	// Writable are connections that have something to write: get it with TakeOutput. A connection may be listed again
	// before you have taken its output.
	Writable []ConnID
	// Dones are calls that have ended. Each call ends once.
	Dones []Done
}

// Dial is a request to connect.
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
	// Result is the result of a command or query, or the encoded response to another operation. It is part of the message
	// that Received was given: copy it before you reuse that memory.
	Result []byte
	Err    error
}
