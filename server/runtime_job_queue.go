package server

import (
	"context"
	"errors"
	"runtime/pprof"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
)

// querySliceTime is how long queries run before the other jobs in the queue pass them.
const querySliceTime = 10 * time.Millisecond

// jobQueue runs one group's apply jobs or snapshot jobs, one at a time and in order. It borrows a goroutine from the
// worker pool while it has jobs. Only queries can be passed by later jobs, because a query may always read a newer state.
type jobQueue struct {
	g       *group
	mu      sync.Mutex
	jobs    []job
	spare   []job
	running bool
	closed  error
	runFunc func()
	bypass  bool // a streamRestoreJob holds the queue, and the state machine can answer queries meanwhile

	views *viewRunner // nil unless this is the apply queue of a state machine with views

	wait *slotWait // the first job's pending request for a slot, or nil; no goroutine runs meanwhile

	// queryTimeLeft is the rest of the queries' slice. The time of other jobs extends the slice, so that slow commands do not
	// starve queries. Only the queue's goroutine uses the field.
	queryTimeLeft time.Duration

	current  jobStep   // the latest step, until the goroutine has run the jobs that it has taken
	steps    uint64    // the number of steps that have begun
	watchdog *watchdog // detects blocked state machine calls; nil unless this is the apply queue
}

// jobStep is one step of a job. The job may be running, so only its constant fields may be read.
type jobStep struct {
	job   job // nil if there is no step
	began time.Duration
}

func (l *jobQueue) currentStep() jobStep {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

func (l *jobQueue) init(g *group) {
	l.g = g
	l.runFunc = l.run
}

func (l *jobQueue) push(j job) {
	l.mu.Lock()
	if l.closed != nil {
		why := l.closed
		l.mu.Unlock()
		j.Drop(why)
		l.g.returnJob(j)
		return
	}
	if l.bypass && canPassRestore(j) {
		l.mu.Unlock()
		l.g.queryQueue.push(j)
		return
	}
	if restore, ok := j.(*streamRestoreJob); ok {
		l.bypass = restore.applier.ConcurrentQueries()
	}
	l.jobs = append(l.jobs, j)
	start := !l.running
	l.running = true
	if start && l.watchdog != nil && !l.watchdog.armed {
		l.armWatchdog()
	}
	l.mu.Unlock()
	if start {
		l.g.s.pool.run(l.runFunc)
	}
}

func (l *jobQueue) run() {
	if l.watchdog != nil {
		pprof.SetGoroutineLabels(l.watchdog.labels)
		defer pprof.SetGoroutineLabels(context.Background())
	}
	l.mu.Lock()
	var held *slots // the slot already granted to the first job, or nil
	if l.wait != nil {
		held, l.wait = l.wait.slots, nil
		if l.closed == nil && l.watchdog != nil && !l.watchdog.armed {
			l.armWatchdog()
		}
	}
	for {
		if len(l.jobs) == 0 {
			l.running = false
			l.mu.Unlock()
			if held != nil { // the queue was closed meanwhile
				held.release()
			}
			return
		}
		jobs := l.jobs
		l.jobs, l.spare = l.spare[:0], nil
		l.mu.Unlock()
		turn, finished := l.runJobs(jobs, held)
		held = nil
		if !finished {
			if turn {
				l.g.wake()
			}
			return
		}
		l.mu.Lock()
		l.spare, l.current = jobs[:0], jobStep{}
		l.mu.Unlock()
		if turn {
			l.g.runInline()
		}
		l.mu.Lock()
	}
}

// runJobs runs jobs in order, until one must wait for a slot or the queries' slice ends. held is a slot that was granted
// for the first job, or nil. turn reports whether the replica must handle a result. finished is false if a job waits for a slot.
func (l *jobQueue) runJobs(jobs []job, held *slots) (turn, finished bool) {
	l.queryTimeLeft = querySliceTime
	for i, j := range jobs {
		if l.passToViews(j) {
			jobs[i] = nil
			continue
		}
		if held == nil {
			var ok bool
			if held, ok = l.takeSlot(jobs[i:]); !ok {
				return turn, false
			}
		}
		sliceEnded := isQuery(j) && l.queryTimeLeft <= 0
		if !sliceEnded {
			sliceEnded = !l.runJob(j)
		}
		if sliceEnded {
			l.postponeQueries(jobs[i:])
			return true, true
		}
		if held != nil {
			held.release()
			held = nil
		}
		if a, ok := j.(*applyJob); ok {
			l.g.yieldToCallers(a)
		}
		lazy := lazyKinds(j)
		if returnsToReplica(j) {
			l.g.inbox.addFinishedJob(j)
		}
		if !turn {
			turn = needsWake(j) && !l.g.canWait(lazy)
		}
		jobs[i] = nil
	}
	return turn, true
}

// passToViews reports whether the group's viewRunner has taken a job. Before any other job that may change the state, it
// ends the use of the current view for further queries.
func (l *jobQueue) passToViews(j job) bool {
	if l.views == nil {
		return false
	}
	switch j := j.(type) {
	case *queryJob:
		l.mu.Lock()
		isOpen := l.closed == nil
		l.mu.Unlock()
		if isOpen { // Otherwise runJob drops it.
			l.views.take(j)
		}
		return isOpen
	case *admitJob:
	default:
		l.views.outdate()
	}
	return false
}

func isQuery(j job) bool {
	_, ok := j.(*queryJob)
	return ok
}

// canPassRestore reports whether a job only runs queries, none of which waits for a change of the state.
func canPassRestore(j job) bool {
	q, ok := j.(*queryJob)
	if !ok || q.wakes > 0 {
		return false
	}
	for i := range q.queries {
		if _, waits := q.queries[i].done.(*apply.WaitingQuery); waits {
			return false
		}
	}
	return true
}

// postponeQueries puts unfinished jobs back, and moves all queries to the end of the queue, but never behind a stream.
func (l *jobQueue) postponeQueries(unfinished []job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bypass {
		l.jobs = slices.Concat(unfinished, l.jobs)
		clear(unfinished)
		return
	}
	all := append(unfinished, l.jobs...)
	l.jobs = l.jobs[:0]
	for _, queries := range [...]bool{false, true} {
		for _, j := range all {
			if isQuery(j) == queries {
				l.jobs = append(l.jobs, j)
			}
		}
	}
	clear(all)
	clear(unfinished)
}

// takeSlot takes the slot that the first of the jobs needs, if any. If none is free, it puts the jobs back and returns
// false. The queue then continues on another goroutine once it has the slot.
func (l *jobQueue) takeSlot(jobs []job) (held *slots, ok bool) {
	held, limit := l.g.s.jobSlots.forJob(jobs[0])
	if held == nil {
		return nil, true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed != nil {
		return nil, true // runJob drops the job
	}
	if l.wait = held.acquire(limit, func() { l.g.s.pool.run(l.runFunc) }); l.wait == nil {
		return held, true
	}
	l.jobs, l.current = slices.Concat(jobs, l.jobs), jobStep{}
	l.stopWatchdog()
	return nil, false
}

// step runs one step of a job. For an apply job, it also returns how many groups were executing entries when it began.
func (l *jobQueue) step(j job) (done bool, executing int32) {
	if a, applies := j.(*applyJob); applies {
		if l.g.s.hasSeveralGroups() {
			a.applier.Prefetch(&a.batch)
		}
		executing = l.g.s.executing.Add(1)
		defer l.g.s.executing.Add(-1)
	}
	return j.Step(), executing
}

// runJob runs a job to its end, or drops it if the queue is closed. It returns false if the job has queries left at the
// end of their slice.
func (l *jobQueue) runJob(j job) bool {
	for {
		began := l.g.s.clock.Now()
		l.mu.Lock()
		why := l.closed
		l.steps++
		l.current = jobStep{j, began}
		l.mu.Unlock()
		if why != nil {
			j.Drop(why)
			return true
		}
		if q, ok := j.(*queryJob); ok {
			q.clock, q.pauseAt = l.g.s.clock, began+l.queryTimeLeft
		}
		done, executing := l.step(j)
		ended := l.g.s.clock.Now()
		took := ended - began
		if t, ok := j.(interface{ Took(time.Duration) }); ok {
			t.Took(took)
		}
		switch j := j.(type) {
		case *applyJob:
			j.sharedTime += took - took/time.Duration(executing)
			l.g.reportSlowApply(j, took)
			l.closeOnError(j.err)
			if done && len(j.batch.Waiters) > 0 { // a batch without waiters was proposed on another server
				l.g.s.shared.latency.apply.add(ended - j.queuedAt)
			}
		case *restoreJob:
			if !errors.Is(j.err, apply.ErrSnapshotUnusable) {
				l.closeOnError(j.err)
			}
		case *streamRestoreJob:
			l.closeOnError(j.err)
			l.mu.Lock()
			l.bypass = false
			l.mu.Unlock()
		case *rollbackJob:
			l.closeOnError(j.err)
		case *queryJob:
			l.closeOnError(j.err)
			l.queryTimeLeft -= took
			return done
		case *admitJob:
			l.closeOnError(j.err)
		}
		l.queryTimeLeft += took
		if done {
			return true
		}
	}
}

// closeOnError closes the queue after a failed apply or restore. The replica is about to stop, and the jobs that are
// already queued must not reach the broken state machine.
func (l *jobQueue) closeOnError(why error) {
	if why == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed == nil {
		l.closed = apply.StoppedError(why)
	}
}

// close drops all queued jobs, and makes push drop later ones.
func (l *jobQueue) close(why error) {
	l.mu.Lock()
	if l.closed == nil {
		l.closed = why
	}
	jobs := l.jobs
	l.jobs = nil
	if l.wait != nil && l.wait.cancel() {
		l.wait, l.running = nil, false
	}
	l.stopWatchdog()
	l.mu.Unlock()
	l.views.close(why)
	for _, j := range jobs {
		j.Drop(why)
		l.g.returnJob(j)
	}
}

// stepTimer is embedded in the jobs whose duration determines how often snapshots are taken.
type stepTimer struct{ elapsed time.Duration }

// Took records how long a step took, measured with the clock used for replica.Turn. Call it after each Step. If it is
// never called, snapshots are triggered by log size alone rather than also by execution time.
func (t *stepTimer) Took(d time.Duration) { t.elapsed += d }
