package server

import (
	"maps"
	"sync"
	"time"
)

// expiries holds the expiry times that SetExpiry has recorded, by name.
type expiries struct {
	mu     sync.Mutex
	byName map[string]time.Time
}

// SetExpiry records the expiry time of a resource that the server depends on, such as a certificate. Status and the
// metrics report the time under the given name. Call SetExpiry again with the same name to update the time, or with the
// zero time to remove it. SetExpiry does not raise a warning; use SetProblem for that. It is safe for concurrent use.
func (s *Server) SetExpiry(name string, at time.Time) {
	e := &s.expiries
	e.mu.Lock()
	defer e.mu.Unlock()
	if at.IsZero() {
		delete(e.byName, name)
		return
	}
	if e.byName == nil {
		e.byName = make(map[string]time.Time)
	}
	e.byName[name] = at
}

func (e *expiries) status() map[string]time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.byName)
}
