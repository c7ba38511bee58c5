package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"log/slog"
	"runtime/cgo"
	"sync"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// eventBufferSize is the number of events that can wait between a server and forwardEvents.
const eventBufferSize = 4096

// eventOrLog is either an event of a server or a line of its log.
type eventOrLog struct {
	server.Event
	log *logLine
}

// eventQueue is the Go side of an oar_events subscription. If the queue is full, it drops events and counts them.
type eventQueue struct {
	server       *serverBinding
	levels       *config.Levels // the subscriber's log levels; nil if it wants no log lines
	queue        chan eventOrLog
	serverClosed chan struct{} // closed when the server is closed
	freed        chan struct{}

	mu      sync.Mutex
	dropped uint64 // events that were dropped and have not been reported yet
	closed  bool
}

func (b *eventQueue) put(e eventOrLog) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.dropped > 0 && cap(b.queue)-len(b.queue) >= 2 {
		b.queue <- eventOrLog{Event: server.Event{Kind: server.EventDroppedEvents, Dropped: b.dropped}}
		b.dropped = 0
	}
	if b.dropped == 0 {
		select {
		case b.queue <- e:
			return
		default:
		}
	}
	b.dropped++
}

func (b *eventQueue) markServerClosed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed {
		b.closed = true
		close(b.serverClosed)
	}
}

// forwardEvents passes a server's events to all subscribers in C, until the server is closed.
func (s *serverBinding) forwardEvents(from *server.Subscription) {
	for e := range from.Events() {
		closed := e.Kind == server.EventFenced && errors.Is(e.Err, server.ErrClosed)
		if e.Kind != server.EventTrace && !closed {
			s.publish(eventOrLog{Event: e})
		}
	}
}

func (s *serverBinding) publish(e eventOrLog) {
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	for b := range s.events {
		if e.log == nil || b.levels != nil && e.log.level >= b.levels.Of(e.log.component) {
			b.put(e)
		}
	}
}

func (s *serverBinding) closeEventQueues() {
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	for b := range s.events {
		b.markServerClosed()
	}
}

//export oargo_events_open
func oargo_events_open(h C.uintptr_t, room C.uint32_t, levels *C.char, out *C.uintptr_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := &eventQueue{server: serverOf(h), queue: make(chan eventOrLog, int(room)), serverClosed: make(chan struct{}), freed: make(chan struct{})}
	if levels != nil {
		parsed, err := config.ParseLevels(C.GoString(levels))
		if err != nil {
			return fail(err, C.OAR_ERR_CONFIG)
		}
		b.levels = &parsed
	}
	b.server.eventsMu.Lock()
	b.server.events[b] = struct{}{}
	b.server.eventsMu.Unlock()
	if b.server.closing.Err() != nil {
		b.markServerClosed()
	}
	*out = C.uintptr_t(cgo.NewHandle(b))
	return C.OAR_OK
}

// oargo_events_now returns the next event without waiting, or OAR_ERR_TIMEOUT if there is none.
//
//export oargo_events_now
func oargo_events_now(h C.uintptr_t, out *C.oar_event, text, component **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	return cgo.Handle(h).Value().(*eventQueue).next(0, out, text, component)
}

//export oargo_events_next
func oargo_events_next(h C.uintptr_t, timeout C.int64_t, out *C.oar_event, text, component **C.char, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		return cgo.Handle(h).Value().(*eventQueue).next(timeout, out, text, component)
	})
}

func (b *eventQueue) next(timeout C.int64_t, out *C.oar_event, text, component **C.char) C.oar_status {
	ctx, cancel := timeoutContext(timeout)
	defer cancel()
	if e, ok := b.poll(); ok {
		return copyEventToC(e, out, text, component)
	}
	select {
	case e := <-b.queue:
		return copyEventToC(e, out, text, component)
	case <-b.freed:
		return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
	case <-b.serverClosed:
	case <-ctx.Done():
		select {
		// If both channels are ready, as with a timeout of 0, select chooses at random. A closed server takes
		// precedence.
		case <-b.serverClosed:
		default:
			return fail(errTimeout, C.OAR_ERR_TIMEOUT)
		}
	}
	// Events that arrived before the server was closed are still delivered.
	if e, ok := b.poll(); ok {
		return copyEventToC(e, out, text, component)
	}
	return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
}

// poll returns the next event without waiting. Once the queue is empty, it reports the number of dropped events.
func (b *eventQueue) poll() (e eventOrLog, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case e = <-b.queue:
		return e, true
	default:
	}
	if b.dropped == 0 {
		return e, false
	}
	e.Event = server.Event{Kind: server.EventDroppedEvents, Dropped: b.dropped}
	b.dropped = 0
	return e, true
}

func copyEventToC(e eventOrLog, out *C.oar_event, text, component **C.char) C.oar_status {
	out.kind, out.group, out.term, out.index = C.uint32_t(e.Kind), C.uint64_t(e.Group), C.uint64_t(e.Term), C.uint64_t(e.Index)
	out.server, out.role, out.dropped = C.uint64_t(e.Server), roleNumber(e.Role), C.uint64_t(e.Dropped)
	out.elapsed = C.int64_t(e.Elapsed)
	if e.Err != nil {
		*text = C.CString(e.Err.Error())
	}
	if e.log != nil {
		out.kind, out.level = C.OAR_EVENT_LOG, C.int32_t(e.log.level)
		*text, *component = C.CString(e.log.text), C.CString(e.log.component)
	}
	return C.OAR_OK
}

func roleNumber(r raft.Role) C.uint32_t {
	switch r {
	case raft.RoleLeader:
		return C.OAR_ROLE_LEADER
	case raft.RoleCandidate:
		return C.OAR_ROLE_CANDIDATE
	case raft.RolePreCandidate:
		return C.OAR_ROLE_PRE_CANDIDATE
	}
	return C.OAR_ROLE_FOLLOWER
}

// oargo_events_end ends a subscription and wakes the threads that wait for an event. Threads may still use the
// subscription until oargo_events_free.
//
//export oargo_events_end
func oargo_events_end(h C.uintptr_t) {
	b := cgo.Handle(h).Value().(*eventQueue)
	b.server.eventsMu.Lock()
	delete(b.server.events, b)
	b.server.eventsMu.Unlock()
	close(b.freed)
}

//export oargo_events_free
func oargo_events_free(h C.uintptr_t) { cgo.Handle(h).Delete() }

// logHandler returns the handler for a server's log. It passes each line to the log callback and to the subscribers,
// each of which has its own levels.
func (s *serverBinding) logHandler() slog.Handler {
	return newLineHandler(func(l *logLine) {
		s.log.put(l)
		s.publish(eventOrLog{log: l})
	}, s.wantsLog)
}

// wantsLog reports whether the log callback or any subscriber accepts a component's lines at the given level.
func (s *serverBinding) wantsLog(component string, level slog.Level) bool {
	if s.log != nil && level >= s.log.levels.Of(component) {
		return true
	}
	s.eventsMu.Lock()
	defer s.eventsMu.Unlock()
	for b := range s.events {
		if b.levels != nil && level >= b.levels.Of(component) {
			return true
		}
	}
	return false
}
