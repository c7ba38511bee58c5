// Package progress lets a wait end because nothing has moved for a while, instead of because the whole has taken long.
// The code that sees the movement reports it through its context (design/clients.md#receipts).
package progress

import (
	"context"
	"time"
)

type watcherKey struct{}

// Note reports that the work for ctx has advanced.
func Note(ctx context.Context) {
	if moved, ok := ctx.Value(watcherKey{}).(func()); ok {
		moved()
	}
}

// Watch returns a context for which Note calls moved, on the caller's goroutine. Note also reaches the watchers of parent.
func Watch(parent context.Context, moved func()) context.Context {
	return context.WithValue(parent, watcherKey{}, func() {
		moved()
		Note(parent)
	})
}

// Mute returns a context whose notes do not reach the watchers of parent. A loop that retries until its context ends must use it
// after the first round, or its own requests would keep it running.
func Mute(parent context.Context) context.Context {
	if !IsWatched(parent) {
		return parent
	}
	return context.WithValue(parent, watcherKey{}, nil)
}

// IsWatched reports whether Note has any effect.
func IsWatched(ctx context.Context) bool { return ctx.Value(watcherKey{}) != nil }

// WithTimeout is like context.WithTimeout, but each Note restarts the timeout. The deadline of parent still applies.
func WithTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	inner, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(timeout, func() { cancel(context.DeadlineExceeded) })
	limited := &limitedContext{Context: parent, inner: inner}
	return Watch(limited, func() { timer.Reset(timeout) }), func() {
		timer.Stop()
		cancel(nil)
	}
}

// limitedContext ends with inner, but reports a timeout as context.DeadlineExceeded, which dial functions expect. It takes
// its values from the parent, because a derived context that found inner among them would copy inner's context.Canceled.
type limitedContext struct {
	context.Context
	inner context.Context
}

func (c *limitedContext) Done() <-chan struct{} { return c.inner.Done() }

func (c *limitedContext) Err() error {
	err := c.inner.Err()
	if err != nil && context.Cause(c.inner) == context.DeadlineExceeded { //nolint:errorlint // WithTimeout has set this very value.
		return context.DeadlineExceeded
	}
	return err
}
