package monitor

import (
	"context"
	"sync"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/server"
)

// readinessChecker runs a health.Probe for /readyz. Concurrent requests share one check, so that many probes cause only
// one query to the leader.
type readinessChecker struct {
	server  *server.Server
	probe   health.Probe // accessed only by the goroutine of the running check
	mu      sync.Mutex
	running *readinessCheck // nil while no check is running
}

type readinessCheck struct {
	done chan struct{} // closed when err is set
	err  error
}

func (r *readinessChecker) check(ctx context.Context) error {
	q := r.startOrJoin()
	select {
	case <-q.done:
		return q.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *readinessChecker) startOrJoin() *readinessCheck {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running != nil {
		return r.running
	}
	q := &readinessCheck{done: make(chan struct{})}
	r.running = q
	go func() {
		err := r.probe.Check(context.Background(), r.server)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.running, q.err = nil, err
		close(q.done)
	}()
	return q
}
