package pebblelog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// retryPause delays operations that Pebble retries in a loop after the store has failed.
const retryPause = 20 * time.Millisecond

// fence extends the store's Fence with the callbacks that Pebble needs.
type fence struct {
	*storedir.Fence
	logger  *slog.Logger
	closing chan struct{} // closed by Close, to end the delays of delayRetry
}

func newFence(logger *slog.Logger) *fence {
	return &fence{Fence: storeKind.NewFence(logger), logger: logger, closing: make(chan struct{})}
}

// rootCause returns the error to report for a failed call. After a disk failure, fenceFS tells Pebble that writes
// succeeded, so Pebble later finds data missing and reports corruption. In that case rootCause returns the disk failure
// instead. If the store stopped because of real damage, rootCause returns err, which says where the damage is.
func (f *fence) rootCause(err error) error {
	fenced := f.Check()
	if err == nil || fenced == nil || errors.Is(fenced, persistentlog.ErrDamaged) {
		return err
	}
	return fenced
}

// onBackgroundError stops the store when a Pebble flush or compaction fails. Pebble would retry, but a disk that has
// failed once cannot be trusted, and an unreadable table must be reported now rather than at the next restart.
func (f *fence) onBackgroundError(err error) {
	f.Fail("background work", "", mapPebbleError(err))
}

// onCorruption stops the store when any Pebble read finds corrupt data. Pebble calls it before the read returns its
// error.
func (f *fence) onCorruption(info pebble.DataCorruptionInfo) {
	f.Fail("read", info.Path, fmt.Errorf("%w: %w", persistentlog.ErrDamaged, firstLineError{info.Details}))
}

// delayRetry slows down a caller that would otherwise retry in a busy loop.
func (f *fence) delayRetry() {
	timer := time.NewTimer(retryPause)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-f.closing:
	}
}

// pebbleLogger receives Pebble's log messages. A fatal message stops the store instead of terminating the process.
// Pebble keeps running after that, which is harmless because nothing more reaches the disk or a caller of Save.
type pebbleLogger struct {
	fence  *fence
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
			f.cause = mapPebbleError(err)
		}
	}
	return f
}

func (f fatalError) Error() string { return f.text }
func (f fatalError) Unwrap() error { return f.cause }
