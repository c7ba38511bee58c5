// Package costs lets the benchmark read how much work a server has done, without adding names to package server.
package costs

// Counts holds the work of a server since its start. The turns of a group that has been closed are not included.
type Counts struct {
	Turns    uint64 // iterations of the replicas' event loops
	Messages uint64 // messages sent to other servers
	HandOffs uint64 // times that a job, such as executing entries, was passed to another goroutine
}

// Handle is embedded in a server. It has no exported field or method.
type Handle struct{ count func() Counts }

// NewHandle returns a Handle for which Of calls count.
func NewHandle(count func() Counts) Handle { return Handle{count} }

func (h *Handle) costs() Counts { return h.count() }

// Of returns the counts of a *server.Server. It may be called from any goroutine.
func Of(server interface{ costs() Counts }) Counts { return server.costs() }
