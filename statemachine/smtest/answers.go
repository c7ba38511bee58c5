package smtest

import (
	"sync"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// queryStats counts the queries of a suite and their successes. A state machine may answer a query with an error. But
// if every query fails, no answer depends on the state, and comparing the answers proves nothing.
type queryStats struct {
	mu               sync.Mutex
	total, succeeded int
	lastErr          error
}

func (a *queryStats) record(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.total++
	if err == nil {
		a.succeeded++
	} else {
		a.lastErr = err
	}
}

func (a *queryStats) uncheckedNote() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.total == 0 || a.succeeded > 0 {
		return ""
	}
	return parts.Unanswered(a.lastErr)
}
