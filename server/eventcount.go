package server

import (
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
)

// eventCounts counts a server's events by kind, even if there is no subscriber.
type eventCounts struct {
	kinds     [len(eventNames)]atomic.Uint64
	elections atomic.Uint64
}

func (c *eventCounts) add(events []Event) {
	for i := range events {
		if e := &events[i]; e.Kind == EventTrace {
			if e.Trace.Kind == raft.TraceBecameCandidate {
				c.elections.Add(1)
			}
		} else if int(e.Kind) < len(c.kinds) {
			c.kinds[e.Kind].Add(1)
		}
	}
}

// status returns the number of events of each kind except traces.
func (c *eventCounts) status() map[EventKind]uint64 {
	all := make(map[EventKind]uint64, len(c.kinds))
	for kind := EventRole; int(kind) < len(c.kinds); kind++ {
		if kind != EventDroppedEvents { // this kind belongs to a subscription, not to the server
			all[kind] = c.kinds[kind].Load()
		}
	}
	return all
}
