package server

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
)

// If the state machine has views, the apply queue only takes a view for a job of queries, and passes both to the group's
// viewRunner (design/server.md#views).

// viewRunner runs the queries of one group side by side. A query begins on the newest view, so the limit on running queries
// also bounds the open views.
type viewRunner struct {
	g        *group
	slots    int
	workFunc func()

	isCurrent atomic.Bool // the state has not changed since latest was taken; written under mu
	hasSlow   atomic.Bool // the watch has found a slow query

	mu       sync.Mutex
	latest   *apply.View        // nil unless it is current, or jobs wait
	waiting  []*replica.ViewJob // the jobs with queries that have not begun, oldest first
	running  []*viewRun         // one for each goroutine in work
	isComing bool               // a further goroutine is on its way to work
	begun    uint64             // the number of queries that have begun
	closed   error
	watch    viewWatch
}

// viewRun is the query that one goroutine runs. Only that goroutine writes it, under the runner's mutex.
type viewRun struct {
	query replica.RunningQuery // the zero value between two queries
	job   *replica.ViewJob
	view  *apply.View
}

func newViewRunner(g *group) *viewRunner {
	v := &viewRunner{g: g, slots: replica.QuerySlots(runtime.GOMAXPROCS(0))}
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
func (v *viewRunner) take(j *replica.QueryJob) {
	jobs, err := j.LeaveForViews(make([]*replica.ViewJob, 0, 2))
	if jobs == nil {
		v.g.returnJob(j)
		return
	}
	if err == nil {
		err = v.add(jobs)
	}
	if err != nil {
		v.g.applyQueue.closeOnError(err)
		for _, failed := range jobs {
			failed.Job().Drop(err)
			v.g.returnJob(failed.Job())
		}
	}
}

// add queues jobs, and gives all queries that have not begun a view of the current state.
func (v *viewRunner) add(jobs []*replica.ViewJob) (err error) {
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
		return v.g.replica.Applier.View()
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
		if run.view != nil {
			v.addGoroutine()
			v.mu.Unlock()
			v.execute(run)
			run.view.Release()
			v.mu.Lock()
			j.EndQuery()
		}
		*run = viewRun{}
		if j.IsFinished() {
			v.mu.Unlock()
			v.g.returnJob(j.Job())
			v.mu.Lock()
		}
	}
	v.running = slices.DeleteFunc(v.running, func(other *viewRun) bool { return other == run })
	v.mu.Unlock()
}

// begin gives run the oldest job, and its next query if it has one. The caller holds mu.
func (v *viewRunner) begin(run *viewRun) {
	j := v.waiting[0]
	run.job = j
	if j.HasWaiting() {
		v.begun++
		run.view = v.latest
		run.view.Retain()
		run.query = j.BeginQuery(v.begun, run.view.Index, v.g.s.clock.Now())
	}
	if !j.HasWaiting() {
		j.Release() // Otherwise a long query would count against the limits on commands.
		v.waiting = slices.Delete(v.waiting, 0, 1)
		v.releaseUnusedView()
	}
}

// execute runs one query and completes it.
func (v *viewRunner) execute(run *viewRun) {
	failure, needsTurn := run.job.Execute(run.query, run.view)
	if needsTurn {
		v.g.requestTurn()
	}
	if failure != nil {
		v.g.applyQueue.closeOnError(replica.MachineFailure(failure))
		v.g.returnJob(failure)
	}
}

// refuseWaiting fails the queries that have not begun. The caller holds mu, which is released meanwhile.
func (v *viewRunner) refuseWaiting(why error) {
	jobs := v.waiting
	v.waiting = nil
	v.releaseUnusedView()
	for _, j := range jobs {
		v.mu.Unlock()
		j.RefuseWaiting(why)
		v.mu.Lock()
		j.SkipWaiting()
		if j.IsFinished() {
			v.mu.Unlock()
			v.g.returnJob(j.Job())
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
