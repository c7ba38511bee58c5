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

// retry repeats an idempotent call until it succeeds, fails with an error that is not temporary, or ctx is done.
func retry(ctx context.Context, call func() error) error {
	for delays := clock.NewBackoff(retryDelayMin, retryDelayMax); ; {
		err := call()
		if !isTemporary(err) {
			return err
		}
		if !clock.Sleep(ctx, delays.Next()) {
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

// isTemporary reports whether the cause of an error usually ends without an operator, as an election does.
func isTemporary(err error) bool {
	temporary := []error{wire.ErrNoLeader, wire.ErrNotLeader, wire.ErrBusy, wire.ErrBehind, wire.ErrNotReady}
	return slices.ContainsFunc(temporary, func(one error) bool { return errors.Is(err, one) })
}
