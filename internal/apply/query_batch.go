package apply

import (
	"time"

	"github.com/oarlock/oarlock/statemachine"
)

// QueryOutcome is the answer or the error of one query.
type QueryOutcome struct {
	Answer []byte
	Err    error
}

// BatchQuerier is a state machine for which each call is costly, because another thread runs it.
type BatchQuerier interface {
	// BatchesQueries reports whether QueryBatch may be called. It never changes, and is false for a ConcurrentQuerier.
	BatchesQueries() bool
	// QueryBatch runs the first queries, at least one, and passes their outcomes to complete, in order and on the caller's
	// goroutine. It should begin no further query after the time limit. Each query is the Command of an entry. An error is
	// the outcome of all remaining queries.
	QueryBatch(queries []statemachine.Entry, limit time.Duration, complete func(QueryOutcome)) error
}

// BatchesQueries reports whether QueryBatch may be called.
func (a *Applier) BatchesQueries() bool { return a.querier != nil }

// QueryBatch runs the first queries, at least one. For each in turn, it passes what Query would return to complete, which
// must not call the state machine. That can happen while a later query runs.
func (a *Applier) QueryBatch(queries []statemachine.Entry, limit time.Duration, complete func(answer []byte, err error)) {
	a.stateMu.RLock()
	defer a.stateMu.RUnlock()
	if err := a.queryRefusal(); err != nil {
		for range queries {
			complete(nil, err)
		}
		return
	}
	left := len(queries)
	checkAndComplete := func(outcome QueryOutcome) {
		left--
		answer, err := checkAnswer(outcome.Answer, outcome.Err, a.sessions.limits.ResultBytesMax)
		complete(answer, withoutTopics(err, a.Applied()))
	}
	err := a.querier.QueryBatch(queries, limit, checkAndComplete)
	for err != nil && left > 0 {
		checkAndComplete(QueryOutcome{Err: err})
	}
}
