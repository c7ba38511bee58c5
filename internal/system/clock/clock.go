// Package clock has a sleep that a context can end.
package clock

import (
	"context"
	"time"
)

// Sleep waits for d, or until ctx is done. It returns false if ctx is done, even if d has passed too.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
