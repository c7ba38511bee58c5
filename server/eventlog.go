package server

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/oarlock/oarlock/internal/logqueue"
)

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
	return log.With("server", uint64(s.shared.identity.Server))
}

func (s *Server) startLogger() {
	if s.options.Logger == nil {
		close(s.loggerDone)
		return
	}
	sub := s.hub.subscribe(logEventsMax)
	log := s.withServerID(s.options.Logger)
	traces := log
	if s.options.TraceLogger != nil {
		traces = s.withServerID(s.options.TraceLogger)
	}
	go func() {
		defer close(s.loggerDone)
		for e := range sub.Events() {
			if e.Kind == EventTrace {
				logEvent(traces, e)
				continue
			}
			logEvent(log, e)
		}
	}()
}

// logEvent logs one event. If the logger panics, only that line is lost.
func logEvent(log *slog.Logger, e Event) {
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
	case EventSlowApply:
		level = slog.LevelWarn
		attrs = append(attrs, slog.Duration("took", e.Elapsed))
	case EventFenced:
		level = slog.LevelError
		if errors.Is(e.Err, ErrClosed) { // a normal Close is not a failure
			level, message, e.Err = slog.LevelInfo, "closed", nil
		}
	case EventDroppedEvents:
		attrs = append(attrs, slog.Uint64("dropped", e.Dropped))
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
