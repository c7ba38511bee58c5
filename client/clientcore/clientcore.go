// Package clientcore runs the logic of a client without goroutines, clock or sockets. It is for simulators.
//
// Report events to a Core, then call its method Actions and do what that returns. The same events and the same seed
// give the same actions.
//
// The types are aliases. `go doc client.Core`, for example, lists the methods.
package clientcore

import "github.com/oarlock/oarlock/client"

type (
	// Core is the logic of a client.
	Core = client.Core
	// CoreOptions are the settings of a Core.
	CoreOptions = client.CoreOptions
	// Actions is what the owner of a Core must do.
	Actions = client.Actions
	// ConnID identifies a connection.
	ConnID = client.ConnID
	// Dial is a request to connect.
	Dial = client.Dial
	// Done is the result of a call.
	Done = client.Done
)

// Never is the Deadline of a Core that needs no Tick.
const Never = client.Never

// NewCore returns a Core without connections. Any error comes from CoreOptions.Validate.
func NewCore(o CoreOptions) (*Core, error) { return client.NewCore(o) }
