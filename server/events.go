package server

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// EventKind is the kind of an Event.
type EventKind uint8

// The kinds of events. Each comment names the fields of Event that are set, besides Group and Term.
const (
	EventTrace         EventKind = iota + 1 // Trace: a step of the consensus algorithm, for debugging
	EventRole                               // this server has the new role Role; Server: the leader, or 0 if it is unknown
	EventLeader                             // Server: the new leader, or 0 if there is none
	EventMembership                         // the membership has changed; Index: its log entry
	EventSnapshot                           // a snapshot of the log up to Index is durable
	EventSnapshotFetch                      // this server fetches the snapshot at Index from Server
	EventInstalled                          // the state machine was restored from a fetched snapshot at Index
	EventCompacted                          // the log was deleted up to Index
	EventDropped                            // a message from Server was ignored; Err: why
	EventTrouble                            // Err: a problem that the server retries, or that an operator must solve
	EventFenced                             // the replica has stopped after a failure; Err: why
	EventDroppedEvents                      // Dropped: how many events were lost, because the subscriber was too slow
	// EventSlowApply means that the state machine is slow. Executing the entries up to Index took Elapsed, which is at
	// least Options.SlowApplyMin. If a call takes longer than an election timeout, the event repeats until the call
	// returns. In these events, Index is the entry that is being executed, and Err describes the effects.
	EventSlowApply
	EventChangeEnded   // a membership change is complete; Index: its last entry. Only the leader reports it.
	EventChangeGivenUp // a membership change failed; Index: its last entry; Err: why; Server: the new member that failed, or 0
	EventTransferEnded // a transfer of leadership to Server has ended; Err: nil, ErrTransferFailed or ErrUnknown
	EventRemoved       // this server was removed from the group; Index: the newest membership that it knows; Err: what to do
	EventSetBack       // the entry at Index has replaced the state by that of a backup
)

var eventNames = [...]string{
	EventTrace: "trace", EventRole: "role", EventLeader: "leader", EventMembership: "membership", EventSnapshot: "snapshot",
	EventSnapshotFetch: "snapshot fetch", EventInstalled: "installed", EventCompacted: "compacted", EventDropped: "dropped message",
	EventTrouble: "trouble", EventFenced: "stopped after a failure", EventDroppedEvents: "dropped events",
	EventSlowApply: "slow apply", EventChangeEnded: "membership change ended", EventChangeGivenUp: "membership change given up",
	EventTransferEnded: "leadership transfer ended", EventRemoved: "removed", EventSetBack: "set back to a backup",
}

// String returns the kind as the log shows it.
func (k EventKind) String() string {
	if int(k) < len(eventNames) && eventNames[k] != "" {
		return eventNames[k]
	}
	return "event"
}

// Event is something that happened on this server. EventKind says which fields are set.
type Event struct {
	Kind    EventKind
	Group   raft.GroupID
	Term    raft.Term
	Index   raft.Index
	Role    raft.Role
	Server  raft.ServerID
	Err     error
	Trace   raft.Trace
	Dropped uint64
	Elapsed time.Duration
}

func (r *Replica) event(e Event) {
	e.Group = r.group.ID
	if e.Term == 0 {
		e.Term = r.term
	}
	r.work.Events = append(r.work.Events, e)
}

// Subscription is a queue of events. If it is full, events are dropped, and an EventDroppedEvents with their number
// follows later. A slow receiver never delays the server.
type Subscription struct {
	events  chan Event
	dropped atomic.Uint64
	owed    uint64 // dropped and not told yet; guarded by hub.mu
	hub     *hub
}

// NewSubscription returns a Subscription for Options.Subscription that keeps up to size events.
func NewSubscription(size int) *Subscription {
	return &Subscription{events: make(chan Event, max(2, size))}
}

// Events returns the channel with the events. It is closed by Close, and when the server stops.
func (s *Subscription) Events() <-chan Event { return s.events }

// Dropped returns the number of dropped events.
func (s *Subscription) Dropped() uint64 { return s.dropped.Load() }

// Close ends the subscription. Do not call it before Open has returned.
func (s *Subscription) Close() { s.hub.remove(s) }

// hub hands events to subscribers. It never blocks.
type hub struct {
	mu     sync.Mutex
	subs   []*Subscription
	some   atomic.Bool
	closed bool
	counts eventCounts
}

func (h *hub) subscribe(size int) *Subscription {
	s := NewSubscription(size)
	h.add(s)
	return s
}

func (h *hub) add(s *Subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.hub = h
	if h.closed {
		close(s.events)
		return
	}
	h.subs = append(h.subs, s)
	h.some.Store(true)
}

func (h *hub) remove(s *Subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for k := range h.subs {
		if h.subs[k] == s {
			h.subs = append(h.subs[:k], h.subs[k+1:]...)
			close(s.events)
			break
		}
	}
	h.some.Store(len(h.subs) > 0)
}

func (h *hub) publish(events []Event) {
	h.counts.add(events)
	if len(events) == 0 || !h.some.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.subs {
		for i := range events {
			s.put(events[i])
		}
	}
}

func (s *Subscription) put(e Event) {
	if s.owed > 0 && cap(s.events)-len(s.events) >= 2 {
		s.events <- Event{Kind: EventDroppedEvents, Dropped: s.owed}
		s.owed = 0
	}
	if s.owed == 0 {
		select {
		case s.events <- e:
			return
		default:
		}
	}
	s.owed++
	s.dropped.Add(1)
}

func (h *hub) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for _, s := range h.subs {
		close(s.events)
	}
	h.subs = nil
	h.some.Store(false)
}
