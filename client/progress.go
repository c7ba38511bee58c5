package client

import (
	"context"
	"sync"

	"github.com/oarlock/oarlock/internal/system/progress"
)

// watchedCalls are the pending admin calls whose timeouts restart with progress. That is a result, or the call's first
// connection to each server. Later ones do not count, because a client without a leader keeps connecting.
type watchedCalls struct {
	mu      sync.Mutex
	reached map[*context.Context]map[string]bool
}

func (w *watchedCalls) add(ctx context.Context) (finish func(error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.reached == nil {
		w.reached = make(map[*context.Context]map[string]bool)
	}
	w.reached[&ctx] = make(map[string]bool)
	return func(err error) {
		if err == nil {
			progress.Note(ctx)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.reached, &ctx)
	}
}

func (w *watchedCalls) noteConnection(address string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ctx, reached := range w.reached {
		if !reached[address] {
			reached[address] = true
			progress.Note(*ctx)
		}
	}
}
