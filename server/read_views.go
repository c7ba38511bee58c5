package server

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
// (design/reads.md#views).

// viewJob is a job whose queries have left the apply queue. Its caller guards it with a mutex.
type viewJob struct {
	of         *queryJob
	next       int // the first query that has not begun
	unfinished int
}

// leaveForViews replaces the job's Step in the apply queue. It appends up to two jobs, or returns nil if this one
// is finished. After an error, the caller must drop the jobs.
func (j *queryJob) leaveForViews(jobs []*viewJob) ([]*viewJob, error) {
	j.started.Store(true)
	if due := j.takeDue(); due != nil {
		jobs = append(jobs, &viewJob{of: due})
	}
	// A job of wakes has no queries. It ends after the due ones have begun, and only then the next slice follows.
	jobs = append(jobs, &viewJob{of: j})
	err := j.leaveQueue()
	if err == nil && j.wakes == 0 && !slices.ContainsFunc(j.queries, func(q query) bool { return !q.barrierOnly }) {
		j.releaseBytes()
		return nil, nil
	}
	return jobs, err
}

// takeDue returns a job for up to j.wakes of the waiting queries that are due, or nil.
func (j *queryJob) takeDue() *queryJob {
	var due []query
	for range j.wakes {
		w := j.applier.Waiting().NextDue()
		if w == nil {
			break
		}
		due = append(due, query{query: w.Query(), done: w})
	}
	if due == nil {
		return nil
	}
	return &queryJob{ctx: j.ctx, applier: j.applier, queries: due, limits: j.limits}
}

// leaveQueue does what must happen between two batches: it completes the barriers, which need no view, and announces the
// waiting queries. After an error the replica must stop.
func (j *queryJob) leaveQueue() (err error) {
	defer panics.Recover(func() string { return "complete a barrier" }, &err)
	applied := j.applier.Applied()
	for i := range j.queries {
		q := &j.queries[i]
		if w, waits := q.done.(*apply.WaitingQuery); waits {
			j.applier.Waiting().Start(w)
		}
		if !q.barrierOnly {
			continue
		}
		why := j.refusalOf(q, applied)
		if why == nil && q.readsState() {
			why = j.applier.Hold()
		}
		if claimAnswer(&q.claimed) {
			apply.CompleteAt(q.done, applied, nil, why)
		}
	}
	return nil
}

// job returns what the replica must get back.
func (j *viewJob) job() job { return j.of }

// hasWaiting reports whether a query has not begun.
func (j *viewJob) hasWaiting() bool { return j.next < len(j.of.queries) }

// isFinished reports whether all queries have ended.
func (j *viewJob) isFinished() bool { return !j.hasWaiting() && j.unfinished == 0 }

// needsLeader reports whether only the leader may serve a query that has not begun.
func (j *viewJob) needsLeader() bool {
	for i := j.next; i < len(j.of.queries); i++ {
		if j.of.queries[i].leaderOnly {
			return true
		}
	}
	return false
}

// beginQuery takes the next query, which will see the entries up to index. Call execute, and then endQuery.
func (j *viewJob) beginQuery(number uint64, index raft.Index, now time.Duration) runningQuery {
	j.next++
	j.unfinished++
	return runningQuery{query: &j.of.queries[j.next-1], number: number, index: index, began: now}
}

// endQuery records that execute has returned.
func (j *viewJob) endQuery() { j.unfinished-- }

// release takes the job's bytes out of the limits of the queues.
func (j *viewJob) release() { j.of.releaseBytes() }

// execute runs one query and completes it, without the mutex. A failure reaches the replica in a job of its own, because
// this job may have another query that never returns.
func (j *viewJob) execute(run runningQuery, view *apply.View) (failure job, needsTurn bool) {
	q := run.query
	outcome := queryJob{applier: j.of.applier}
	defer func() {
		if outcome.hasFailure() {
			failure = &queryJob{jobResult: outcome.jobResult, panicked: outcome.panicked}
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", view.Index) }, &outcome.err)
	w, waits := q.done.(*apply.WaitingQuery)
	var result []byte
	err := j.of.refusalOf(q, view.Index)
	switch {
	case atomic.LoadUint32(&q.claimed) != 0:
		return nil, false
	case err != nil:
	case waits:
		outcome.notePanic(view.RunWaiting(w))
		claimAnswer(&q.claimed)
		return nil, true // The query may be due already, or this replica may be unfit to keep it.
	default:
		atomic.StoreUint32(&q.running, 1)
		result, err = view.Query(q.query)
		outcome.notePanic(err)
	}
	if claimAnswer(&q.claimed) {
		apply.CompleteAt(q.done, view.Index, result, err)
	}
	return nil, false
}

// refuseWaiting fails the queries that have not begun. Call it without the mutex, and then skipWaiting with it.
func (j *viewJob) refuseWaiting(why error) {
	for i := j.next; i < len(j.of.queries); i++ {
		if q := &j.of.queries[i]; claimAnswer(&q.claimed) {
			apply.FailCall(q.done, q.refusedWith(why))
		}
	}
	j.release()
}

// skipWaiting records that no further query will begin.
func (j *viewJob) skipWaiting() { j.next = len(j.of.queries) }

// A query that does not yield keeps a processor for 10 ms, and a heartbeat may wait for all of them. So only a few queries
// for each processor run at once.
const (
	queriesPerProcessor = 8
	querySlotsMin       = 16
	querySlotsMax       = 64
)

// querySlots returns how many queries of a group may run on views at once.
func querySlots(processors int) int {
	return min(max(queriesPerProcessor*processors, querySlotsMin), querySlotsMax)
}
