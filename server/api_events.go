package server

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/raft"
)

// EventKind is the kind of an Event. Its String method returns the name that appears in log messages.
type EventKind = replica.EventKind

// The event kinds. Each comment mentions the Event fields that are set in addition to Group and Term.
const (
	// EventTrace reports a step of the consensus algorithm, for debugging. Trace describes the step.
	EventTrace EventKind = replica.EventTrace
	// EventRole means that this server's role has changed to Role. Server is the leader, or 0 if unknown.
	EventRole EventKind = replica.EventRole
	// EventLeader means that the leader has changed. Server is the new leader, or 0 if there is none.
	EventLeader EventKind = replica.EventLeader
	// EventMembership means that the log entry at Index has changed the membership.
	EventMembership EventKind = replica.EventMembership
	// EventSnapshot means that a snapshot covering the log up to Index is now durable.
	EventSnapshot EventKind = replica.EventSnapshot
	// EventSnapshotFetch means that this server has started to fetch the snapshot at Index from Server.
	EventSnapshotFetch EventKind = replica.EventSnapshotFetch
	// EventInstalled means that the state machine was restored from the fetched snapshot at Index.
	EventInstalled EventKind = replica.EventInstalled
	// EventCompacted means that the log entries up to Index were deleted.
	EventCompacted EventKind = replica.EventCompacted
	// EventDropped means that a message from Server was discarded. Err is the reason.
	EventDropped EventKind = replica.EventDropped
	// EventProblem reports a problem, which Err describes. Either the server retries the operation, or an operator must
	// intervene. The event is also emitted when a full disk no longer blocks commands, and when a replica has caught up
	// after a failed snapshot fetch; the message then starts with "resolved:".
	EventProblem EventKind = replica.EventProblem
	// EventFenced means that the replica has stopped. Err is the failure, or ErrClosed if the server was closed.
	EventFenced EventKind = replica.EventFenced
	// EventDroppedEvents means that the subscriber was too slow. Dropped is the number of events that it missed.
	EventDroppedEvents EventKind = replica.EventDroppedEvents
	// EventSlowApply means that the state machine took at least Options.SlowApplyMin to execute a batch of entries.
	// Index is the last entry of the batch, and Elapsed is the time taken.
	//
	// The event is also emitted repeatedly while a state machine call is blocked for longer
	// than an election timeout. In that case, Index is the entry being executed, and Err describes the impact on the
	// group.
	EventSlowApply EventKind = replica.EventSlowApply
	// EventChangeEnded means that a membership change completed with the entry at Index. Only the leader reports it.
	EventChangeEnded EventKind = replica.EventChangeEnded
	// EventChangeAborted means that a membership change was aborted. Index is the change's last log entry, and Err is
	// the reason. Server is the new member that caused the failure, or 0 if none did.
	EventChangeAborted EventKind = replica.EventChangeAborted
	// EventTransferEnded means that a leadership transfer to Server has finished. Err is nil on success, and otherwise
	// matches ErrTransferFailed or ErrUnknown.
	EventTransferEnded EventKind = replica.EventTransferEnded
	// EventRemoved means that this server was removed from the group. Index is the log index of the latest committed
	// membership known to this server. Err tells the operator what to do.
	EventRemoved EventKind = replica.EventRemoved
	// EventRollback means that the log entry at Index has rolled the state back to a backup.
	EventRollback EventKind = replica.EventRollback
	// EventDifference means that a state check has found a difference, which Err describes. Index is the last entry of the
	// range in which it arose. If Err is nil, all differences in the group have been resolved.
	EventDifference EventKind = replica.EventDifference
	// EventQuarantine means that this server's replica is now quarantined, for the reason in Err. If Err is nil, the
	// quarantine has ended.
	EventQuarantine EventKind = replica.EventQuarantine
	// EventUpgrade means that this replica now runs Version of the application, at Level of oarlock's rules. It is emitted when
	// the replica starts, and after the group rises to a level, is held or released, or activates a version or a schema.
	EventUpgrade EventKind = replica.EventUpgrade
)

// Event is something that happened on this server. Its fields are Kind, Group, Term, Index, Role, Server, Err, Trace,
// Dropped, Elapsed, Version and Level; [replica.Event] has their types. The comment on each EventKind constant lists
// the fields that are set.
type Event = replica.Event

// Subscription is a bounded queue of events. A slow subscriber never delays the server: while the queue is full, new
// events are dropped, and a later EventDroppedEvents reports how many.
type Subscription struct {
	events          chan Event
	dropped         atomic.Uint64
	unreportedDrops uint64 // drops since the last EventDroppedEvents; guarded by hub.mu
	hub             *eventHub
	skipsRoutineOf  *Server // if not nil, the routine events of this server's shards are not delivered
}

// NewSubscription returns a Subscription that buffers up to size events, for use as Options.Subscription.
func NewSubscription(size int) *Subscription {
	return &Subscription{events: make(chan Event, max(2, size))}
}

// Events returns the channel on which events are delivered. The channel is closed when the subscription or the server
// is closed.
func (s *Subscription) Events() <-chan Event { return s.events }

// Dropped returns the number of dropped events.
func (s *Subscription) Dropped() uint64 { return s.dropped.Load() }

// Close ends the subscription. Do not call it before Open has returned.
func (s *Subscription) Close() { s.hub.remove(s) }

// eventHub delivers events to subscribers. It never blocks.
type eventHub struct {
	mu             sync.Mutex
	subs           []*Subscription
	hasSubscribers atomic.Bool
	closed         bool
	counts         eventCounts
	relay          atomic.Pointer[eventRelay]         // also receives the events; may be nil
	watcher        atomic.Pointer[func(raft.GroupID)] // called with the group of each event that affects shard placement; see placement.Watch
}

func (h *eventHub) subscribe(size int) *Subscription {
	s := NewSubscription(size)
	h.add(s)
	return s
}

func (h *eventHub) add(s *Subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.hub = h
	if h.closed {
		close(s.events)
		return
	}
	h.subs = append(h.subs, s)
	h.hasSubscribers.Store(true)
}

func (h *eventHub) remove(s *Subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for k := range h.subs {
		if h.subs[k] == s {
			h.subs = append(h.subs[:k], h.subs[k+1:]...)
			close(s.events)
			break
		}
	}
	h.hasSubscribers.Store(len(h.subs) > 0)
}

func (h *eventHub) publish(events []Event) {
	h.counts.add(events)
	for i := range events {
		if changed := h.watcher.Load(); changed != nil && replica.ConcernsPlacement(events[i].Kind) {
			(*changed)(events[i].Group)
		}
	}
	if relay := h.relay.Load(); relay != nil {
		relay.publish(events)
	}
	if len(events) == 0 || !h.hasSubscribers.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.subs {
		for i := range events {
			if s.skipsRoutineOf == nil || !s.skipsRoutineOf.isShardRoutine(&events[i]) {
				s.deliver(events[i])
			}
		}
	}
}

func (s *Subscription) deliver(e Event) {
	if s.unreportedDrops > 0 && cap(s.events)-len(s.events) >= 2 {
		s.events <- Event{Kind: EventDroppedEvents, Dropped: s.unreportedDrops}
		s.unreportedDrops = 0
	}
	if s.unreportedDrops == 0 {
		select {
		case s.events <- e:
			return
		default:
		}
	}
	s.unreportedDrops++
	s.dropped.Add(1)
}

func (h *eventHub) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	for _, s := range h.subs {
		close(s.events)
	}
	h.subs = nil
	h.hasSubscribers.Store(false)
}

// eventCounts counts a server's events by kind, even if there is no subscriber.
type eventCounts struct {
	kinds     [replica.EventKinds]atomic.Uint64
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
		if kind != EventDroppedEvents { // only subscriptions emit this kind, so the server has no count of it
			all[kind] = c.kinds[kind].Load()
		}
	}
	return all
}

// logEventsMax is the number of events that can wait for the logger.
const logEventsMax = 4096

// logFlushTimeout is how long Close waits for pending log lines to be written.
const logFlushTimeout = time.Second

// wrapLoggers puts a queue in front of the loggers, so that a slow logger never blocks the server.
func (s *Server) wrapLoggers() {
	o := &s.options
	o.Logger, s.logQueue = logqueue.Wrap(o.Logger)
	o.TraceLogger = logqueue.Of(o.Logger).Wrap(o.TraceLogger)
}

// withServerID returns a logger that adds the server's id to each line. It returns nil if log is nil.
func (s *Server) withServerID(log *slog.Logger) *slog.Logger {
	if log == nil {
		return nil
	}
	return log.With("server", uint64(s.shared.Identity().Server))
}

func (s *Server) startLogger() {
	if s.options.Logger == nil {
		close(s.loggerDone)
		return
	}
	log := s.withServerID(s.options.Logger)
	traces := log
	if s.options.TraceLogger != nil {
		traces = s.withServerID(s.options.TraceLogger)
	}
	sub := NewSubscription(logEventsMax)
	if !logsDebug(log) && !logsDebug(traces) {
		sub.skipsRoutineOf = s // Thousands of elections must not push other events out of the queue.
	}
	s.hub.add(sub)
	go func() {
		defer close(s.loggerDone)
		for e := range sub.Events() {
			if e.Kind == EventTrace {
				logEvent(traces, e, false)
				if !s.isShardRoutine(&e) {
					logGivingWay(log, e)
				}
				continue
			}
			logEvent(log, e, s.isShardRoutine(&e))
		}
	}()
}

// logGivingWay logs the reason if a trace event shows that a leader gives way without having been asked to.
func logGivingWay(log *slog.Logger, e Event) {
	defer func() { _ = recover() }() // If the logger panics, only this line is lost.
	t := e.Trace
	givesWay := t.Kind == raft.TraceTransfer || t.Kind == raft.TraceSteppedDown
	if givesWay && t.Reason != "requested" {
		log.Info("the leader gives way", "group", uint64(e.Group), "term", uint64(e.Term), "reason", t.Reason)
	}
}

// logsDebug reports whether a logger has the debug level enabled. It returns false if the logger panics.
func logsDebug(log *slog.Logger) bool {
	defer func() { _ = recover() }()
	return log.Enabled(context.Background(), slog.LevelDebug)
}

// logEvent logs one event, at the debug level if it is routine. If the logger panics, only that line is lost.
func logEvent(log *slog.Logger, e Event, routine bool) {
	defer func() { _ = recover() }()
	level, message := slog.LevelInfo, e.Kind.String()
	attrs := []slog.Attr{slog.Uint64("group", uint64(e.Group)), slog.Uint64("term", uint64(e.Term))}
	if e.Index != 0 {
		attrs = append(attrs, slog.Uint64("index", uint64(e.Index)))
	}
	switch {
	case e.Server == 0 || e.Kind == EventRemoved: // the event is about this server, whose id is already on the line
	case e.Kind == EventRole || e.Kind == EventLeader:
		attrs = append(attrs, slog.Uint64("leader", uint64(e.Server)))
	default:
		attrs = append(attrs, slog.Uint64("peer", uint64(e.Server)))
	}
	switch e.Kind {
	case EventTrace:
		level = slog.LevelDebug
		attrs = append(attrs, slog.String("trace", e.Trace.Kind.String()), slog.String("reason", e.Trace.Reason), slog.Uint64("index", uint64(e.Trace.Index)))
	case EventRole:
		attrs = append(attrs, slog.String("role", e.Role.String()))
	case EventProblem, EventDropped, EventChangeAborted, EventRemoved:
		level = slog.LevelWarn
	case EventDifference, EventQuarantine:
		level = slog.LevelError
		if e.Err == nil {
			level, message = slog.LevelInfo, "resolved: "+message
		}
	case EventSlowApply:
		level = slog.LevelWarn
		attrs = append(attrs, slog.Duration("took", e.Elapsed))
	case EventFenced:
		level = slog.LevelError
		if errors.Is(e.Err, ErrClosed) { // a normal Close is not a failure
			level, message, e.Err = slog.LevelInfo, "closed", nil
		}
	case EventUpgrade:
		attrs = append(attrs, slog.Uint64("version", e.Version), slog.Uint64("rules_level", e.Level))
	case EventDroppedEvents:
		attrs = append(attrs, slog.Uint64("dropped", e.Dropped))
	}
	if routine {
		level = slog.LevelDebug
	}
	if e.Err != nil {
		attrs = append(attrs, slog.Any("error", e.Err))
		var recovered interface{ Stack() string }
		if errors.As(e.Err, &recovered) {
			attrs = append(attrs, slog.String("stack", recovered.Stack()))
		}
	}
	log.LogAttrs(context.Background(), level, message, attrs...)
}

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
