// Package clock has a sleep and a periodic loop that the caller can end, and the delays of a retry loop.
package clock

import (
	"context"
	"iter"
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

// Ticks yields the time at each interval, until stop is closed. Like a time.Ticker, it drops ticks if the loop is slow.
func Ticks(stop <-chan struct{}, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			select {
			case now := <-ticker.C:
				if !yield(now) {
					return
				}
			case <-stop:
				return
			}
		}
	}
}
