package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// The bounds of the delay between two attempts.
const (
	retryDelayMin = 5 * time.Millisecond
	retryDelayMax = 200 * time.Millisecond
)

// retry repeats an idempotent call until it succeeds, fails with an error that is not temporary, or ctx is done.
func retry(ctx context.Context, call func() error) error {
	for delay := retryDelayMin; ; delay = min(2*delay, retryDelayMax) {
		err := call()
		if !isTemporary(err) {
			return err
		}
		if !clock.Sleep(ctx, delay) {
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

// isTemporary reports whether the cause of an error usually ends without an operator, as an election does.
func isTemporary(err error) bool {
	for _, temporary := range []error{wire.ErrNoLeader, wire.ErrNotLeader, wire.ErrBusy, wire.ErrBehind, wire.ErrNotReady} {
		if errors.Is(err, temporary) {
			return true
		}
	}
	return false
}
