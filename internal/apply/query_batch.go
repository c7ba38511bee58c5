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
	// QueryBatch runs the first queries, at least one, and returns their outcomes. It should begin no further query after
	// the time limit. Each query is the Command of an entry. An error is the outcome of all queries.
	QueryBatch(queries []statemachine.Entry, limit time.Duration) ([]QueryOutcome, error)
}

// BatchesQueries reports whether QueryBatch may be called.
func (a *Applier) BatchesQueries() bool { return a.querier != nil }

// QueryBatch runs the first queries, at least one, and returns for each what Query would return.
func (a *Applier) QueryBatch(queries []statemachine.Entry, limit time.Duration) []QueryOutcome {
	a.stateMu.RLock()
	defer a.stateMu.RUnlock()
	if err := a.queryRefusal(); err != nil {
		return failedQueries(len(queries), err)
	}
	outcomes, err := a.querier.QueryBatch(queries, limit)
	if err != nil {
		outcomes = failedQueries(len(queries), err)
	}
	for i, outcome := range outcomes {
		answer, err := a.checkAnswer(outcome.Answer, outcome.Err)
		outcomes[i] = QueryOutcome{answer, a.withoutTopics(err)}
	}
	return outcomes
}

func failedQueries(count int, err error) []QueryOutcome {
	outcomes := make([]QueryOutcome, count)
	for i := range outcomes {
		outcomes[i].Err = err
	}
	return outcomes
}
