package smtest

import (
	"sync"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// queryStats counts what came of the queries of a check. An error is an answer that a machine may give (statemachine.StateMachine);
// but if it gives no other, nothing was compared that depends on its state.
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
