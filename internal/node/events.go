package node

import (
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/server"
)

// eventRelay delivers the events of all servers of a node.
type eventRelay interface {
	Subscribe(size int) *server.Subscription
	Close()
}

// relayEvents connects the node's first server, and all that it opens later, to n.events.
func (n *Node) relayEvents(first *server.Server) {
	relay := internals.Of(first).NewEventRelay()
	n.events = relay
	tune := n.options.Tune
	n.options.Tune = func(o *server.Options) {
		if tune != nil {
			tune(o)
		}
		relay.Follow(o)
	}
}

// Events returns a subscription to the events of the current server and its successors. Close ends it.
func (n *Node) Events(size int) *server.Subscription { return n.events.Subscribe(size) }
