package monitor

import (
	"context"
	"sync"

	"github.com/oarlock/oarlock/internal/health"
	"github.com/oarlock/oarlock/server"
)

// readinessChecker runs health.Confirm for /readyz. Concurrent requests share one check, so that many probes cause only
// one query to the leader.
type readiness struct {
	server *server.Server
	mu     sync.Mutex
	now    *question // nil while no check is running
}

type question struct {
	answered chan struct{} // closed when err is set
	err      error
}

func (r *readiness) check(ctx context.Context) error {
	q := r.ask()
	select {
	case <-q.answered:
		return q.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *readiness) ask() *question {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.now != nil {
		return r.now
	}
	q := &question{answered: make(chan struct{})}
	r.now = q
	go func() {
		err := health.Confirm(context.Background(), r.server)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.now, q.err = nil, err
		close(q.answered)
	}()
	return q
}
