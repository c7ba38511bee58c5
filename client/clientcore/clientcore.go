// Package clientcore exposes the client's protocol logic without goroutines, clocks or sockets, for use in simulators.
//
// Report events to a Core, then call its Actions method and perform the returned actions. A Core is deterministic: the
// same events and seed always produce the same actions.
//
// The types are aliases of unexported types in package client. To read about their fields and methods, run
// `go doc -u -all client.core`, for example.
//
// This package is public only for oarlock's own use. Its existing API stays available, but will not be extended.
package clientcore

import "github.com/oarlock/oarlock/client"

type (
	// Core implements the client's protocol logic without performing any I/O.
	Core = client.Core
	// CoreOptions are the settings of a Core.
	CoreOptions = client.CoreOptions
	// Actions lists the work that the caller must perform for a Core.
	Actions = client.Actions
	// ConnID identifies a connection.
	ConnID = client.ConnID
	// Dial is a request to connect.
	Dial = client.Dial
	// Done is the result of a call.
	Done = client.Done
)

// Never is returned by Core.Deadline when no call to Tick is needed.
const Never = client.Never

// NewCore returns a Core that has no connections yet. It fails only if CoreOptions.Validate fails.
func NewCore(o CoreOptions) (*Core, error) { return client.NewCore(o) }
