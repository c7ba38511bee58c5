package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/config"
)

// logComponents are the parts of a server that OARLOCK_LOG and logging.levels may name.
var logComponents = []string{"raft", "server", "tcp", "pebble", "seglog"}

// serverLog is the log of servers that this process runs. Its levels may change at any time.
type serverLog struct {
	*slog.Logger
	path   string                        // of the configuration file
	levels atomic.Pointer[config.Levels] // in force
}

// openLog begins the log as conf wants it. OARLOCK_LOG comes before logging.levels: who starts a server by hand to see
// more of it need not edit the file.
func openLog(conf *config.Config, to io.Writer) (*serverLog, error) {
	levels, err := fileLevels(conf)
	if os.Getenv(config.LevelsVariable) != "" {
		levels, err = config.LevelsFromEnvironment()
		if err == nil {
			err = levels.Check(logComponents...)
		}
	}
	if err != nil {
		return nil, withCode(exitUsage, err)
	}
	options := &slog.HandlerOptions{Level: slog.LevelDebug}
	var lines slog.Handler = slog.NewTextHandler(to, options)
	if conf.Logging.Format == config.LogJSON {
		lines = slog.NewJSONHandler(to, options)
	}
	l := &serverLog{path: conf.Path()}
	l.levels.Store(&levels)
	l.Logger = slog.New(&levelSwitch{levels: &l.levels, next: lines})
	return l, nil
}

// fileLevels returns the levels of a configuration file.
func fileLevels(conf *config.Config) (config.Levels, error) {
	levels, err := config.ParseLevels(conf.Logging.Levels)
	if err == nil {
		err = errors.Unwrap(levels.Check(logComponents...)) // the wrapper names the environment variable
	}
	if err != nil {
		return levels, fmt.Errorf("%s: logging.levels: %w", conf.Path(), err)
	}
	return levels, nil
}

// reload reads the levels from the configuration file again. A file that cannot be used changes nothing.
func (l *serverLog) reload() {
	conf, err := config.Load(l.path)
	var levels config.Levels
	if err == nil {
		levels, err = fileLevels(conf)
	}
	if err != nil {
		l.Warn("cannot reload the log levels; keeping the current levels", config.ComponentKey, "server", "error", err)
		return
	}
	l.levels.Store(&levels)
	l.Info("log levels were reloaded from the file", config.ComponentKey, "server", "levels", conf.Logging.Levels)
}

// levelSwitch is a handler that passes lines on by the levels that are in force when they are written.
type levelSwitch struct {
	levels *atomic.Pointer[config.Levels]
	next   slog.Handler
	with   []func(slog.Handler) slog.Handler // attributes and groups since the first handler, which may name a component
	made   atomic.Pointer[levelHandler]
}

// levelHandler is what the levels at one time have made of a levelSwitch.
type levelHandler struct {
	slog.Handler
	of *config.Levels
}

func (h *levelSwitch) now() slog.Handler {
	levels := h.levels.Load()
	if made := h.made.Load(); made != nil && made.of == levels {
		return made
	}
	made := &levelHandler{Handler: levels.Handler(h.next), of: levels}
	for _, with := range h.with {
		made.Handler = with(made.Handler)
	}
	h.made.Store(made)
	return made
}

// Enabled implements slog.Handler.
func (h *levelSwitch) Enabled(ctx context.Context, level slog.Level) bool {
	return h.now().Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (h *levelSwitch) Handle(ctx context.Context, record slog.Record) error {
	return h.now().Handle(ctx, record)
}

// WithAttrs implements slog.Handler.
func (h *levelSwitch) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.derived(func(next slog.Handler) slog.Handler { return next.WithAttrs(attrs) })
}

// WithGroup implements slog.Handler.
func (h *levelSwitch) WithGroup(name string) slog.Handler {
	return h.derived(func(next slog.Handler) slog.Handler { return next.WithGroup(name) })
}

func (h *levelSwitch) derived(with func(slog.Handler) slog.Handler) slog.Handler {
	return &levelSwitch{levels: h.levels, next: h.next, with: append(slices.Clip(h.with), with)}
}
