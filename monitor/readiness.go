package monitor

import (
	"context"
	"sync"

	"github.com/oarlock/oarlock/internal/health"
	"github.com/oarlock/oarlock/server"
)

// readiness finds out whether a server is level: whether it has executed everything that the cluster had acknowledged
// when it was asked. A leader's commit index tells, not the server's own: after an hour's absence it has executed all
// that it knows of. One question is under way at a time, however many ask.
type readiness struct {
	server *server.Server
	mu     sync.Mutex
	now    *question // nil: none is under way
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
