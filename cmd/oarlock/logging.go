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
var logComponents = []string{"raft", "server", "tcp", "pebble", "seglog", "archive"}

// serverLog is the logger of the servers in this process. Its levels can be changed while they run.
type serverLog struct {
	*slog.Logger
	load   func() (*config.Config, error) // reads the configuration again, for reload
	levels atomic.Pointer[config.Levels]  // the current levels
	rights config.Rights                  // those of the start, which a reload cannot change
}

// openLog creates the logger that conf describes. OARLOCK_LOG overrides logging.levels, so that an operator can get
// more detail without editing the file.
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
	l := &serverLog{rights: conf.Rights, load: func() (*config.Config, error) { return config.Load(conf.Path()) }}
	l.levels.Store(&levels)
	l.Logger = slog.New(&levelSwitch{levels: &l.levels, next: lines})
	return l, nil
}

// fileLevels returns the log levels set in a configuration file.
func fileLevels(conf *config.Config) (config.Levels, error) {
	levels, err := config.ParseLevels(conf.Logging.Levels)
	if err == nil {
		// Unwrap the error: its outer message names the environment variable, but these levels come from the file.
		err = errors.Unwrap(levels.Check(logComponents...))
	}
	if err != nil {
		return levels, fmt.Errorf("%s: logging.levels: %w", conf.Path(), err)
	}
	return levels, nil
}

// reload reads the levels from the configuration file again. If the file is invalid, the levels stay unchanged.
func (l *serverLog) reload() {
	conf, err := l.load()
	var levels config.Levels
	if err == nil {
		levels, err = fileLevels(conf)
		if !sameRights(l.rights, conf.Rights) {
			l.Warn("the changed [rights] take effect only after a restart of the server", config.ComponentKey, "server")
		}
	}
	if err != nil {
		l.Warn("cannot reload the log levels; keeping the current levels", config.ComponentKey, "server", "error", err)
		return
	}
	l.levels.Store(&levels)
	l.Info("log levels were reloaded from the file", config.ComponentKey, "server", "levels", conf.Logging.Levels)
}

func sameRights(a, b config.Rights) bool {
	return slices.Equal(a.Read, b.Read) && slices.Equal(a.Write, b.Write) && slices.Equal(a.Admin, b.Admin) &&
		slices.Equal(a.Feed, b.Feed)
}

// levelSwitch is a slog.Handler that filters each line by the levels that are current when the line is written.
type levelSwitch struct {
	levels *atomic.Pointer[config.Levels]
	next   slog.Handler
	steps  []func(slog.Handler) slog.Handler // the WithAttrs and WithGroup calls to replay after the levels change
	cached atomic.Pointer[levelHandler]
}

// levelHandler caches the handler that a levelSwitch has built for one set of levels.
type levelHandler struct {
	slog.Handler
	levels *config.Levels
}

func (h *levelSwitch) currentHandler() slog.Handler {
	levels := h.levels.Load()
	if made := h.cached.Load(); made != nil && made.levels == levels {
		return made
	}
	made := &levelHandler{Handler: levels.Handler(h.next), levels: levels}
	for _, with := range h.steps {
		made.Handler = with(made.Handler)
	}
	h.cached.Store(made)
	return made
}

// Enabled implements slog.Handler.
func (h *levelSwitch) Enabled(ctx context.Context, level slog.Level) bool {
	return h.currentHandler().Enabled(ctx, level)
}

// Handle implements slog.Handler.
func (h *levelSwitch) Handle(ctx context.Context, record slog.Record) error {
	return h.currentHandler().Handle(ctx, record)
}

// WithAttrs implements slog.Handler.
func (h *levelSwitch) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.withStep(func(next slog.Handler) slog.Handler { return next.WithAttrs(attrs) })
}

// WithGroup implements slog.Handler.
func (h *levelSwitch) WithGroup(name string) slog.Handler {
	return h.withStep(func(next slog.Handler) slog.Handler { return next.WithGroup(name) })
}

func (h *levelSwitch) withStep(with func(slog.Handler) slog.Handler) slog.Handler {
	return &levelSwitch{levels: h.levels, next: h.next, steps: append(slices.Clip(h.steps), with)}
}
