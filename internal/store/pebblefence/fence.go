// Package pebblefence runs a Pebble database so that a failing disk or a damaged file stops the store, but never the
// process. The Pebble log and the Pebble state machine share it.
package pebblefence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// retryPause delays operations that Pebble retries in a loop after the store has failed. Close waits for one
// attempt on every unreadable table, so it shortens the delay to closingPause.
const (
	retryPause   = 20 * time.Millisecond
	closingPause = 100 * time.Microsecond
)

// Fence extends the store's Fence with the callbacks that Pebble needs.
type Fence struct {
	*storedir.Fence
	logger  *slog.Logger
	closing chan struct{} // closed by Close
	once    sync.Once
}

// New returns a Fence for one store, with no recorded failure.
func New(kind storedir.Kind, logger *slog.Logger) *Fence {
	return &Fence{Fence: kind.NewFence(logger), logger: logger, closing: make(chan struct{})}
}

// Logger returns the store's logger.
func (f *Fence) Logger() *slog.Logger { return f.logger }

// Attach sets Pebble's options so that Pebble reports failures to f, and starts no compaction after a failure. The caller
// must set options.FS to the result of Guard.
func (f *Fence) Attach(options *pebble.Options) {
	options.Logger = &pebbleLogger{fence: f, logger: f.logger}
	options.EventListener = &pebble.EventListener{BackgroundError: f.onBackgroundError, DataCorruption: f.onCorruption}
	options.Experimental.CompactionScheduler = &compactionScheduler{fence: f}
}

// Open opens a database with options that were passed to Attach.
func Open(dir string, options *pebble.Options) (db *pebble.DB, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: pebble panicked: %v", persistentlog.ErrDamaged, r)
		}
	}()
	disk := &openingFS{FS: options.FS}
	options = options.Clone()
	options.FS = disk
	if db, err = pebble.Open(dir, options); err != nil {
		return nil, err
	}
	if disk.listErr != nil {
		return nil, errors.Join(disk.listErr, db.Close())
	}
	if compactions, ok := options.Experimental.CompactionScheduler.(*compactionScheduler); ok {
		compactions.enable()
	}
	return db, nil
}

// Close closes a database. After a failure of the store it ignores Pebble's errors, which only repeat that failure.
func (f *Fence) Close(db *pebble.DB) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("pebble panicked: %v", r)
		}
	}()
	f.once.Do(func() { close(f.closing) })
	if err := db.Close(); !f.Failed() {
		return err
	}
	return nil
}

// RootCause returns the error to report for a failed call. After a disk failure, fenceFS tells Pebble that writes
// succeeded, so Pebble later finds data missing and reports corruption. In that case RootCause returns the disk failure
// instead. If the store stopped because of real damage, RootCause returns err, which says where the damage is.
func (f *Fence) RootCause(err error) error {
	fenced := f.Check()
	if err == nil || fenced == nil || errors.Is(fenced, persistentlog.ErrDamaged) {
		return err
	}
	return fenced
}

// onBackgroundError stops the store when a Pebble flush or compaction fails. Pebble would retry, but a disk that has
// failed once cannot be trusted, and an unreadable table must be reported now rather than at the next restart.
// It then pauses, because Pebble would repeat the work in a busy loop until the database is closed.
func (f *Fence) onBackgroundError(err error) {
	f.Fail("background work", "", MapError(err))
	select {
	case <-time.After(retryPause):
	case <-f.closing:
		time.Sleep(closingPause)
	}
}

// onCorruption stops the store when any Pebble read finds corrupt data. Pebble calls it before the read returns its
// error.
func (f *Fence) onCorruption(info pebble.DataCorruptionInfo) {
	f.Fail("read", info.Path, fmt.Errorf("%w: %w", persistentlog.ErrDamaged, firstLineError{info.Details}))
}

// pebbleLogger receives Pebble's log messages. A fatal message stops the store instead of terminating the process.
// Pebble keeps running after that, which is harmless because nothing more reaches the disk or a caller of the store.
type pebbleLogger struct {
	fence  *Fence
	logger *slog.Logger
}

func (p *pebbleLogger) Infof(format string, args ...any) {
	if p.logger.Enabled(context.Background(), slog.LevelDebug) {
		p.logger.Debug("pebble: " + fmt.Sprintf(format, args...))
	}
}

func (p *pebbleLogger) Errorf(format string, args ...any) {
	p.logger.Error("pebble: " + fmt.Sprintf(format, args...))
}

func (p *pebbleLogger) Fatalf(format string, args ...any) {
	p.fence.Fail("pebble", "", newFatalError(format, args))
}

// fatalError is a fatal message from Pebble. It keeps only the first line, because the rest is a stack trace.
type fatalError struct {
	text  string
	cause error // the error among the message's arguments, or nil
}

func newFatalError(format string, args []any) fatalError {
	text, _, _ := strings.Cut(fmt.Sprintf(format, args...), "\n")
	f := fatalError{text: text}
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			f.cause = MapError(err)
		}
	}
	return f
}

func (f fatalError) Error() string { return f.text }
func (f fatalError) Unwrap() error { return f.cause }
