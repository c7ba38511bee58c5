// Package internals gives oarlock's own packages calls on a public type that other programs cannot reach. The type
// embeds a Handle, whose only method is private to this package.
package internals

// Handle leads to the internal calls of the value that embeds it.
type Handle[Calls any] struct{ calls Calls }

// NewHandle returns a handle for calls.
func NewHandle[Calls any](calls Calls) Handle[Calls] { return Handle[Calls]{calls} }

func (h *Handle[Calls]) internalCalls() Calls { return h.calls }

// Of returns the internal calls of a value that embeds a Handle, such as a *server.Server.
func Of[Calls any](owner interface{ internalCalls() Calls }) Calls { return owner.internalCalls() }
