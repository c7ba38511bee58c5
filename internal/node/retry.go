package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// The bounds of the delay between two attempts.
const (
	retryDelayMin = 5 * time.Millisecond
	retryDelayMax = 200 * time.Millisecond
)

// backoff iterates over the delays of a retry loop. Each delay is twice the one before, up to a limit.
//
// It is not an iter.Seq, because that can deepen the stack of each waiting Query, which slows down readers.
type backoff struct{ first, limit, delay time.Duration }

func newBackoff(first, limit time.Duration) backoff {
	return backoff{first: first, limit: limit, delay: first}
}

// next returns the delay before the next attempt.
func (b *backoff) next() time.Duration {
	delay := b.delay
	b.delay = min(2*delay, b.limit)
	return delay
}

// reset makes next begin with the first delay again.
func (b *backoff) reset() { b.delay = b.first }

// retry repeats an idempotent call until it succeeds, fails with an error that is not temporary, or ctx is done.
func retry(ctx context.Context, call func() error) error {
	for delays := newBackoff(retryDelayMin, retryDelayMax); ; {
		err := call()
		if !isTemporary(err) {
			return err
		}
		if !clock.Sleep(ctx, delays.next()) {
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

// isTemporary reports whether the cause of an error usually ends without an operator, as an election does.
func isTemporary(err error) bool {
	temporary := []error{wire.ErrNoLeader, wire.ErrNotLeader, wire.ErrBusy, wire.ErrBehind, wire.ErrNotReady}
	return slices.ContainsFunc(temporary, func(one error) bool { return errors.Is(err, one) })
}
