package replica

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// If the state machine has views, the runtime runs the queries of a job side by side, outside the apply queue
// (design/server.md#views).

// ViewJob is a job whose queries have left the apply queue. Its caller guards it with a mutex.
type ViewJob struct {
	of         *QueryJob
	next       int // the first query that has not begun
	unfinished int
}

// LeaveForViews replaces the job's Step in the apply queue. It appends up to two jobs, or returns nil if this one
// is finished. After an error, the caller must drop the jobs.
func (j *QueryJob) LeaveForViews(jobs []*ViewJob) ([]*ViewJob, error) {
	j.started.Store(true)
	if due := j.takeDue(); due != nil {
		jobs = append(jobs, &ViewJob{of: due})
	}
	// A job of wakes has no queries. It ends after the due ones have begun, and only then the next slice follows.
	jobs = append(jobs, &ViewJob{of: j})
	err := j.leaveQueue()
	if err == nil && j.wakes == 0 && !slices.ContainsFunc(j.queries, func(q Query) bool { return !q.BarrierOnly }) {
		j.releaseBytes()
		return nil, nil
	}
	return jobs, err
}

// takeDue returns a job for up to j.wakes of the waiting queries that are due, or nil.
func (j *QueryJob) takeDue() *QueryJob {
	var due []Query
	for range j.wakes {
		w := j.applier.Waiting().NextDue()
		if w == nil {
			break
		}
		due = append(due, Query{Body: w.Query(), Done: w})
	}
	if due == nil {
		return nil
	}
	return &QueryJob{ctx: j.ctx, applier: j.applier, queries: due, limits: j.limits}
}

// leaveQueue does what must happen between two batches: it completes the barriers, which need no view, and announces the
// waiting queries. After an error the replica must stop.
func (j *QueryJob) leaveQueue() (err error) {
	defer panics.Recover(func() string { return "complete a barrier" }, &err)
	applied := j.applier.Applied()
	for i := range j.queries {
		q := &j.queries[i]
		if w, waits := q.Done.(*apply.WaitingQuery); waits {
			j.applier.Waiting().Start(w)
		}
		if !q.BarrierOnly {
			continue
		}
		why := j.refusalOf(q, applied)
		if why == nil && q.readsState() {
			why = j.applier.Hold()
		}
		if claimAnswer(&q.claimed) {
			apply.CompleteAt(q.Done, applied, nil, why)
		}
	}
	return nil
}

// Job returns what the replica must get back.
func (j *ViewJob) Job() Job { return j.of }

// HasWaiting reports whether a query has not begun.
func (j *ViewJob) HasWaiting() bool { return j.next < len(j.of.queries) }

// IsFinished reports whether all queries have ended.
func (j *ViewJob) IsFinished() bool { return !j.HasWaiting() && j.unfinished == 0 }

// NeedsLeader reports whether only the leader may serve a query that has not begun.
func (j *ViewJob) NeedsLeader() bool {
	for i := j.next; i < len(j.of.queries); i++ {
		if j.of.queries[i].LeaderOnly {
			return true
		}
	}
	return false
}

// BeginQuery takes the next query, which will see the entries up to index. Call execute, and then EndQuery.
func (j *ViewJob) BeginQuery(number uint64, index raft.Index, now time.Duration) RunningQuery {
	j.next++
	j.unfinished++
	return RunningQuery{query: &j.of.queries[j.next-1], number: number, index: index, Began: now}
}

// EndQuery records that execute has returned.
func (j *ViewJob) EndQuery() { j.unfinished-- }

// Release takes the job's bytes out of the limits of the queues.
func (j *ViewJob) Release() { j.of.releaseBytes() }

// Execute runs one query and completes it, without the mutex. A failure reaches the replica in a job of its own,
// because this job may have another query that never returns.
func (j *ViewJob) Execute(run RunningQuery, view *apply.View) (failure Job, needsTurn bool) {
	q := run.query
	outcome := QueryJob{applier: j.of.applier}
	defer func() {
		if outcome.hasFailure() {
			failure = &QueryJob{jobResult: outcome.jobResult, panicked: outcome.panicked}
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", view.Index) }, &outcome.err)
	w, waits := q.Done.(*apply.WaitingQuery)
	var result []byte
	err := j.of.refusalOf(q, view.Index)
	switch {
	case atomic.LoadUint32(&q.claimed) != 0:
		return nil, false
	case err != nil:
	case waits:
		outcome.notePanic(view.RunWaiting((*viewCaller)(q), w))
		claimAnswer(&q.claimed)
		return nil, true // The query may be due already, or this replica may be unfit to keep it.
	default:
		atomic.StoreUint32(&q.running, 1)
		result, err = view.Query((*viewCaller)(q), q.Body)
		outcome.notePanic(err)
	}
	if claimAnswer(&q.claimed) {
		apply.CompleteAt(q.Done, view.Index, result, err)
	}
	return nil, false
}

// viewCaller is the caller of a query that runs on a view.
type viewCaller Query

// Departure implements apply.Caller.
func (c *viewCaller) Departure() error {
	q := (*Query)(c)
	isUnwanted := atomic.LoadUint32(&q.claimed) != 0 // It was refused while it ran.
	switch done := q.Done.(type) {
	case *apply.WaitingQuery:
		isUnwanted = isUnwanted || done.HasEnded()
	case *trial:
		isUnwanted = isUnwanted || done.unwanted.Load()
	}
	if isUnwanted {
		return errQueryCancelled
	}
	return q.abandoned()
}

// RefuseWaiting fails the queries that have not begun. Call it without the mutex, and then SkipWaiting with it.
func (j *ViewJob) RefuseWaiting(why error) {
	for i := j.next; i < len(j.of.queries); i++ {
		if q := &j.of.queries[i]; claimAnswer(&q.claimed) {
			apply.FailCall(q.Done, q.refusedWith(why))
		}
	}
	j.Release()
}

// SkipWaiting records that no further query will begin.
func (j *ViewJob) SkipWaiting() { j.next = len(j.of.queries) }

// A query that does not yield keeps a processor for 10 ms, and a heartbeat may wait for all of them. So only a few queries
// for each processor run at once.
const (
	queriesPerProcessor = 8
	querySlotsMin       = 16
	querySlotsMax       = 64
)

// QuerySlots returns how many queries of a group may run on views at once.
func QuerySlots(processors int) int {
	return min(max(queriesPerProcessor*processors, querySlotsMin), querySlotsMax)
}
