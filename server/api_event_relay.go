package server

import "errors"

// eventRelay delivers the events of the servers that one node runs in turn. Its subscriptions outlive those servers.
type eventRelay struct{ hub eventHub }

// NewEventRelay returns a relay that receives the server's events from now on.
func (p placement) NewEventRelay() *eventRelay {
	relay := new(eventRelay)
	p.s.hub.relay.Store(relay)
	return relay
}

// Follow makes the relay receive all events of the server that is opened with o, including those during Open.
func (r *eventRelay) Follow(o *Options) { o.relay = r }

// Subscribe returns a subscription that buffers up to size events.
func (r *eventRelay) Subscribe(size int) *Subscription { return r.hub.subscribe(size) }

// Close ends all subscriptions.
func (r *eventRelay) Close() { r.hub.close() }

// publish leaves out that a server was closed, because its node may keep running.
func (r *eventRelay) publish(events []Event) {
	for i := range events {
		if e := &events[i]; e.Kind != EventFenced || !errors.Is(e.Err, ErrClosed) {
			r.hub.publish(events[i : i+1])
		}
	}
}
