package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// QueryJob runs queries against the state machine once their consistency requirements are met.
type QueryJob struct {
	jobResult
	stepTimer
	ctx        context.Context
	applier    *apply.Applier
	answering  func(begins bool) // Options.Answering for this group, or nil
	readIndex  raft.Index        // the entry that the queries must see
	queries    []Query
	allQueries []Query   // all queries, including completed ones; nil for a stale read
	bytes      int64     // the size of the queries
	limits     [2]*bound // the limits charged with j.bytes; freed by the job, since a turn might not follow

	wakes  int  // how many waiting queries the job may run again
	parked bool // true if one of the queries may now be waiting for a state change

	panicked error // the first panic of a query that did not stop the replica

	started atomic.Bool // the job is not waiting in the apply queue
	waiter  atomic.Bool // the job is running a waiting query

	// If clock is set, a step ends with the first query that returns at or after pauseAt.
	clock   Clock
	pauseAt time.Duration
}

// Lane implements Job.
func (j *QueryJob) Lane() Lane { return LaneApply }

// Step implements Job.
func (j *QueryJob) Step() (done bool) {
	done = true
	j.started.Store(true)
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer func() {
		if j.err != nil {
			j.Drop(j.err)
		} else if done {
			j.releaseBytes()
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", j.applier.Applied()) }, &j.err)
	applied := j.applier.Applied()
	for len(j.queries) > 0 {
		if j.ctx.Err() != nil {
			j.err = context.Cause(j.ctx)
			return done
		}
		if n := j.batchLength(applied); n > 1 {
			j.runBatch(n, applied)
		} else {
			j.runNext(applied)
		}
		if j.err != nil {
			return done
		}
		j.applier.NoteQueryEnd()
		if len(j.queries) > 0 && j.clock != nil && j.clock.Now() >= j.pauseAt {
			j.started.Store(false)
			return false
		}
	}
	j.queries = nil
	j.runDue()
	return done
}

var errQueryCancelled = fmt.Errorf("%w: the query was cancelled", wire.ErrNotSent)

// abandoned returns the outcome of a query whose caller has left, or nil (design/server.md#abandoned-queries).
func (q *Query) abandoned() error {
	switch {
	case q.Ctx != nil && q.Ctx.Err() != nil:
		return errors.Join(wire.ErrNotSent, context.Cause(q.Ctx))
	case q.Client.HasLeft():
		return errQueryCancelled
	}
	return nil
}

// refusalOf returns why a query must not run on the state after the entry applied, or nil.
func (j *QueryJob) refusalOf(q *Query, applied raft.Index) error {
	switch abandoned := q.abandoned(); {
	case abandoned != nil:
		return abandoned
	case applied < j.readIndex:
		// A snapshot has replaced the entries up to the read index, and has not been restored yet.
		return behindError(j.readIndex, applied)
	}
	return nil
}

// runNext runs one query.
func (j *QueryJob) runNext(applied raft.Index) {
	q := &j.queries[0]
	var result []byte
	var err error
	waiting, waits := q.Done.(*apply.WaitingQuery)
	switch refusal := j.refusalOf(q, applied); {
	case atomic.LoadUint32(&q.claimed) != 0: // the query was refused while it was queued
	case refusal != nil:
		err = refusal
	case waits:
		j.parked = true
		j.runWaiting(q, waiting)
	case !q.BarrierOnly:
		atomic.StoreUint32(&q.running, 1)
		result, err = j.applier.Query(q.Body)
	case q.readsState():
		err = j.applier.Hold()
	}
	j.completeNext(applied, result, err)
}

func (j *QueryJob) completeNext(applied raft.Index, result []byte, err error) {
	q := &j.queries[0]
	j.queries = j.queries[1:]
	j.notePanic(err)
	if claimAnswer(&q.claimed) {
		apply.CompleteAt(q.Done, applied, result, err)
	}
}

// These limits bound what is copied in vain if the state machine runs only the first query of a batch.
const (
	queriesPerBatchMax = 256
	queryBatchBytesMax = 256 << 10
)

// batchLength returns how many of the next queries can share one call of the state machine.
func (j *QueryJob) batchLength(applied raft.Index) int {
	if !j.applier.BatchesQueries() || applied < j.readIndex {
		return 0
	}
	bytes := 0
	for i := range j.queries {
		q := &j.queries[i]
		bytes += len(q.Body)
		_, waits := q.Done.(*apply.WaitingQuery)
		skipped := atomic.LoadUint32(&q.claimed) != 0 || q.abandoned() != nil
		isOrdinary := !waits && !q.BarrierOnly && !skipped
		isBatchFull := i == queriesPerBatchMax || bytes > queryBatchBytesMax
		if !isOrdinary || isBatchFull {
			return i
		}
	}
	return len(j.queries)
}

// runBatch offers the next n queries to the state machine, and completes those that it has run.
func (j *QueryJob) runBatch(n int, applied raft.Index) {
	batch := make([]statemachine.Entry, n)
	for i := range batch {
		batch[i].Command = j.queries[i].Body
	}
	limit := QuerySliceTime // also in an extended slice, because a long batch would count as a hang
	if j.clock != nil {
		limit = min(limit, max(j.pauseAt-j.clock.Now(), 0))
	}
	// The first query without an outcome counts as running.
	left := n
	atomic.StoreUint32(&j.queries[0].running, 1)
	j.applier.QueryBatch(batch, limit, func(answer []byte, err error) {
		j.completeNext(applied, answer, err)
		left--
		if left > 0 {
			atomic.StoreUint32(&j.queries[0].running, 1)
		}
	})
	if left > 0 {
		atomic.StoreUint32(&j.queries[0].running, 0)
	}
}

// notePanic reports whether err comes from a panic in a query. If so, it records the panic for the replica to handle.
func (j *QueryJob) notePanic(err error) bool {
	if err == nil {
		return false
	}
	var p *apply.QueryPanic
	switch {
	case !errors.As(err, &p):
		return false
	case p.Stops:
		j.err = fmt.Errorf("query after entry %d: %w", j.applier.Applied(), p.Cause)
	case j.panicked == nil:
		j.panicked = p.Cause
	}
	return true
}

// hasFailure reports whether the replica must stop or log a panic.
func (j *QueryJob) hasFailure() bool { return j.err != nil || j.panicked != nil }

// Drop implements Job.
func (j *QueryJob) Drop(why error) {
	j.err = why
	j.started.Store(true)
	defer j.releaseBytes()
	for i := range j.queries {
		if q := &j.queries[i]; claimAnswer(&q.claimed) {
			apply.FailCall(q.Done, apply.StoppedError(why))
		}
	}
	j.queries = nil
}

func (j *QueryJob) finish(r *Replica, _ time.Duration) { r.reads.finishJob(j) }

func (j *QueryJob) releaseBytes() {
	for _, b := range j.limits {
		b.add(-j.bytes)
	}
	j.bytes = 0
}

// panicLogInterval keeps a client that repeats a panicking query from flooding the log with stack traces.
const panicLogInterval = time.Second

func (p *pendingReads) finishJob(j *QueryJob) {
	r := p.r
	if k := slices.Index(p.jobs, j); k >= 0 {
		p.jobs = slices.Delete(p.jobs, k, k+1)
	}
	if j.wakes > 0 {
		r.waiting.finishWakes(j)
	}
	if r.stopErr != nil {
		return
	}
	if j.err != nil {
		r.fail(j.err)
		return
	}
	if j.panicked != nil && r.now >= p.nextPanicLogAt {
		p.nextPanicLogAt = r.now + panicLogInterval
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("a query failed (%d have panicked since the start): %w",
			r.applier.QueryPanics(), j.panicked)})
	}
	if j.allQueries != nil {
		clear(j.allQueries)
		p.recycleQueries(j.allQueries)
	}
}

// QuerySliceTime is how long queries run before the other jobs in the queue pass them.
const QuerySliceTime = 10 * time.Millisecond

// PauseAfter makes the next step end with the first query that returns at or after that time, on the clock of s.
func (j *QueryJob) PauseAfter(s *Shared, at time.Duration) { j.clock, j.pauseAt = s.clock, at }

// QueryLocal returns a job that queries this replica's local state. Run the job in the apply queue and return it in
// Inputs.Finished, like any other job. If the replica has not applied any entries yet, ok is false and done is not
// called. Only the simulators need it. With a Server, use SubmitLocal.
func (r *Replica) QueryLocal(q []byte, done Completion) (j Job, ok bool) {
	if r.applier.Applied() == 0 {
		return nil, false
	}
	r.reads.counts.levels[raft.Stale].Add(1)
	local := r.newLocalQueryJob(Query{Body: q, Done: done})
	for _, b := range local.limits {
		b.add(local.bytes)
	}
	return local, true
}

// newLocalQueryJob returns the job for a stale read. Before the job runs, the caller must charge its bytes to each of
// QueryJob.limits.
func (r *Replica) newLocalQueryJob(local Query) *QueryJob {
	return &QueryJob{
		ctx: r.ctx, applier: r.applier, answering: r.answering, queries: []Query{local}, bytes: local.size(), limits: [2]*bound{&r.bounds.inbox, &r.shared.bounds.inbox},
	}
}
