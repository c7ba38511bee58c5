package server

import (
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
)

// If the state machine has views, the apply queue only takes a view for a job of queries, and passes both to the group's
// viewRunner (design/reads.md#views).

// A query that does not yield keeps a processor for 10 ms, and a heartbeat may wait for all of them. So only a few queries
// for each processor run at once.
const (
	queriesPerProcessor = 8
	querySlotsMin       = 16
	querySlotsMax       = 64
)

func querySlots() int {
	return min(max(queriesPerProcessor*runtime.GOMAXPROCS(0), querySlotsMin), querySlotsMax)
}

// viewRunner runs the queries of one group side by side. A query begins on the newest view, so the limit on running queries
// also bounds the open views.
type viewRunner struct {
	g        *group
	slots    int
	workFunc func()

	isCurrent atomic.Bool // the state has not changed since latest was taken; written under mu
	hasSlow   atomic.Bool // the watch has found a slow query

	mu       sync.Mutex
	latest   *apply.View // nil unless it is current, or jobs wait
	waiting  []*viewJob  // the jobs with queries that have not begun, oldest first
	running  []*viewRun  // one for each goroutine in work
	isComing bool        // a further goroutine is on its way to work
	begun    uint64      // the number of queries that have begun
	closed   error
	watch    viewWatch
}

// viewJob is a job whose queries have left the apply queue. The runner's mutex guards it.
type viewJob struct {
	*queryJob
	next       int // the first query that has not begun
	unfinished int
}

// viewRun is the query that one goroutine runs. Only that goroutine writes it, under the runner's mutex.
type viewRun struct {
	runningQuery
	job  *viewJob
	view *apply.View
}

func newViewRunner(g *group) *viewRunner {
	v := &viewRunner{g: g, slots: querySlots()}
	v.workFunc = v.work
	return v
}

// outdate must precede each job of the apply queue that may change the state.
func (v *viewRunner) outdate() {
	if !v.isCurrent.Load() {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.isCurrent.Store(false)
	v.releaseUnusedView()
}

// releaseUnusedView spares the next commands their copies. The caller holds mu.
func (v *viewRunner) releaseUnusedView() {
	if v.latest != nil && len(v.waiting) == 0 && !v.isCurrent.Load() {
		v.latest.Release()
		v.latest = nil
	}
}

// take replaces the job's Step in the apply queue. The runner returns the job to the replica.
func (v *viewRunner) take(j *queryJob) {
	j.started.Store(true)
	jobs := make([]*viewJob, 0, 2)
	if due := j.takeDue(); due != nil {
		jobs = append(jobs, &viewJob{queryJob: due})
	}
	// A job of wakes has no queries. It ends after the due ones have begun, and only then the next slice follows.
	jobs = append(jobs, &viewJob{queryJob: j})
	err := j.leaveQueue()
	if err == nil && j.wakes == 0 && !slices.ContainsFunc(j.queries, func(q query) bool { return !q.barrierOnly }) {
		j.releaseBytes()
		v.g.returnJob(j)
		return
	}
	if err == nil {
		err = v.add(jobs)
	}
	if err != nil {
		v.g.applyQueue.closeOnError(err)
		for _, failed := range jobs {
			failed.Drop(err)
			v.g.returnJob(failed.queryJob)
		}
	}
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

// add queues jobs, and gives all queries that have not begun a view of the current state.
func (v *viewRunner) add(jobs []*viewJob) (err error) {
	defer panics.Recover(func() string { return "take a view of the state" }, &err)
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed != nil {
		return v.closed
	}
	if !v.isCurrent.Load() || v.latest.Refuses() {
		if err := v.renewView(); err != nil {
			return err
		}
	}
	v.waiting = append(v.waiting, jobs...)
	v.armWatch()
	v.addGoroutine()
	return nil
}

// renewView releases mu meanwhile, because neither a turn nor a query may wait for the state machine.
func (v *viewRunner) renewView() error {
	view := func() *apply.View {
		v.mu.Unlock()
		defer v.mu.Lock()
		return v.g.replica.applier.View()
	}()
	if v.closed != nil {
		view.Release()
		return v.closed
	}
	if v.latest != nil {
		v.latest.Release()
	}
	v.latest = view
	v.isCurrent.Store(true)
	return nil
}

// addGoroutine starts one goroutine at a time, which starts the next if queries are still left. Short queries thus share a
// few goroutines, and none waits for a slow one. The caller holds mu.
func (v *viewRunner) addGoroutine() {
	if len(v.waiting) > 0 && !v.isComing && len(v.running) < v.slots {
		v.isComing = true
		v.g.s.pool.run(v.workFunc)
	}
}

// work runs queries until none is left.
func (v *viewRunner) work() {
	run := new(viewRun)
	v.mu.Lock()
	v.isComing = false
	v.running = append(v.running, run)
	for len(v.waiting) > 0 {
		v.begin(run)
		j := run.job
		if run.query != nil {
			v.addGoroutine()
			v.mu.Unlock()
			v.execute(run)
			run.view.Release()
			v.mu.Lock()
			j.unfinished--
		}
		*run = viewRun{}
		if j.isFinished() {
			v.mu.Unlock()
			v.g.returnJob(j.queryJob)
			v.mu.Lock()
		}
	}
	v.running = slices.DeleteFunc(v.running, func(other *viewRun) bool { return other == run })
	v.mu.Unlock()
}

func (j *viewJob) isFinished() bool { return j.next == len(j.queries) && j.unfinished == 0 }

// begin gives run the oldest job, and its next query if it has one. The caller holds mu.
func (v *viewRunner) begin(run *viewRun) {
	j := v.waiting[0]
	run.job = j
	if j.next < len(j.queries) {
		v.begun++
		run.view = v.latest
		run.view.Retain()
		run.runningQuery = runningQuery{query: &j.queries[j.next], number: v.begun, index: run.view.Index, began: v.g.s.clock.Now()}
		j.next++
		j.unfinished++
	}
	if j.next == len(j.queries) {
		j.releaseBytes() // Otherwise a long query would count against the limits on commands.
		v.waiting = slices.Delete(v.waiting, 0, 1)
		v.releaseUnusedView()
	}
}

// execute runs one query and completes it. A failure reaches the replica in a job of its own, because the query's job may
// have another query that never returns.
func (v *viewRunner) execute(run *viewRun) {
	q, view := run.query, run.view
	outcome := queryJob{applier: run.job.applier}
	defer v.reportFailure(&outcome)
	defer panics.Recover(func() string { return fmt.Sprintf("query after entry %d", view.Index) }, &outcome.err)
	w, waits := q.done.(*apply.WaitingQuery)
	var result []byte
	err := run.job.refusalOf(q, view.Index)
	switch {
	case atomic.LoadUint32(&q.claimed) != 0:
		return
	case err != nil:
	case waits:
		outcome.notePanic(view.RunWaiting(w))
		claimAnswer(&q.claimed)
		v.g.requestTurn() // The query may be due already, or this replica may be unfit to keep it.
		return
	default:
		atomic.StoreUint32(&q.running, 1)
		result, err = view.Query(q.query)
		outcome.notePanic(err)
	}
	if claimAnswer(&q.claimed) {
		apply.CompleteAt(q.done, view.Index, result, err)
	}
}

func (v *viewRunner) reportFailure(outcome *queryJob) {
	if outcome.hasFailure() {
		v.g.applyQueue.closeOnError(outcome.err)
		v.g.returnJob(&queryJob{jobResult: outcome.jobResult, panicked: outcome.panicked})
	}
}

// refuseWaiting fails the queries that have not begun. The caller holds mu, which is released meanwhile.
func (v *viewRunner) refuseWaiting(why error) {
	jobs := v.waiting
	v.waiting = nil
	v.releaseUnusedView()
	for _, j := range jobs {
		v.mu.Unlock()
		for i := j.next; i < len(j.queries); i++ {
			if q := &j.queries[i]; claimAnswer(&q.claimed) {
				apply.FailCall(q.done, q.refusedWith(why))
			}
		}
		j.releaseBytes()
		v.mu.Lock()
		j.next = len(j.queries)
		if j.isFinished() {
			v.mu.Unlock()
			v.g.returnJob(j.queryJob)
			v.mu.Lock()
		}
	}
}

// close fails the queries that have not begun, and all later ones. v may be nil.
func (v *viewRunner) close(why error) {
	if v == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.closed = why
	v.isCurrent.Store(false)
	v.stopWatch()
	v.refuseWaiting(why)
}

// isRunning reports whether a goroutine may still use a view. v may be nil.
func (v *viewRunner) isRunning() bool {
	if v == nil {
		return false
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.isComing || len(v.running) > 0
}
