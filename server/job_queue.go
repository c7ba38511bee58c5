package server

import (
	"context"
	"runtime/pprof"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica"
)

// jobQueue runs one group's apply jobs or snapshot jobs, one at a time and in order. It borrows a goroutine from the
// worker pool while it has jobs. Only queries can be passed by later jobs, because a query may always read a newer state.
type jobQueue struct {
	g       *group
	mu      sync.Mutex
	jobs    []replica.Job
	spare   []replica.Job
	running bool
	closed  error
	runFunc func()
	bypass  bool // a StreamRestoreJob holds the queue, and the state machine can answer queries meanwhile

	views *viewRunner // nil unless this is the apply queue of a state machine with views

	wait *slotWait // the first job's pending request for a slot, or nil; no goroutine runs meanwhile

	// queryTimeLeft is the rest of the queries' slice. The time of other jobs extends the slice, so that slow commands do not
	// starve queries. Only the queue's goroutine uses the field.
	queryTimeLeft time.Duration

	current  queueStep // the latest step, until the goroutine has run the jobs that it has taken
	steps    uint64    // the number of steps that have begun
	watchdog *watchdog // detects blocked state machine calls; nil unless this is the apply queue
}

// queueStep is the step of a job that a queue runs.
type queueStep struct {
	job   replica.Job // nil if there is no step
	began time.Duration
}

func (l *jobQueue) currentStep() (j replica.Job, began time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current.job, l.current.began
}

func (l *jobQueue) init(g *group) {
	l.g = g
	l.runFunc = l.run
}

func (l *jobQueue) push(j replica.Job) {
	l.mu.Lock()
	if l.closed != nil {
		why := l.closed
		l.mu.Unlock()
		j.Drop(why)
		l.g.returnJob(j)
		return
	}
	if l.bypass && replica.CanPassRestore(j) {
		l.mu.Unlock()
		l.g.queryQueue.push(j)
		return
	}
	if _, ok := j.(*replica.StreamRestoreJob); ok {
		l.bypass = l.g.replica.Applier.ConcurrentQueries()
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
		l.spare, l.current = jobs[:0], queueStep{}
		l.mu.Unlock()
		if turn {
			l.g.runInline()
		}
		l.mu.Lock()
	}
}

// runJobs runs jobs in order, until one must wait for a slot or the queries' slice ends. held is a slot that was granted
// for the first job, or nil. turn reports whether the replica must handle a result. finished is false if a job waits for a slot.
func (l *jobQueue) runJobs(jobs []replica.Job, held *slots) (turn, finished bool) {
	l.queryTimeLeft = replica.QuerySliceTime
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
		sliceEnded := replica.IsQuery(j) && l.queryTimeLeft <= 0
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
		if a, ok := j.(*replica.ApplyJob); ok {
			l.g.yieldToCallers(a)
		}
		lazy := replica.LazyKinds(j)
		if replica.ReturnsToReplica(j) {
			l.g.inbox.AddFinishedJob(j)
		}
		if !turn {
			turn = replica.NeedsWake(j) && !l.g.canWait(lazy)
		}
		jobs[i] = nil
	}
	return turn, true
}

// passToViews reports whether the group's viewRunner has taken a job. Before any other job that may change the state, it
// ends the use of the current view for further queries.
func (l *jobQueue) passToViews(j replica.Job) bool {
	if l.views == nil {
		return false
	}
	switch j := j.(type) {
	case *replica.QueryJob:
		l.mu.Lock()
		isOpen := l.closed == nil
		l.mu.Unlock()
		if isOpen { // Otherwise runJob drops it.
			l.views.take(j)
		}
		return isOpen
	default:
		if replica.MayChangeState(j) {
			l.views.outdate()
		}
	}
	return false
}

// postponeQueries puts unfinished jobs back, and moves all queries to the end of the queue, but never behind a stream.
func (l *jobQueue) postponeQueries(unfinished []replica.Job) {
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
			if replica.IsQuery(j) == queries {
				l.jobs = append(l.jobs, j)
			}
		}
	}
	clear(all)
	clear(unfinished)
}

// takeSlot takes the slot that the first of the jobs needs, if any. If none is free, it puts the jobs back and returns
// false. The queue then continues on another goroutine once it has the slot.
func (l *jobQueue) takeSlot(jobs []replica.Job) (held *slots, ok bool) {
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
	l.jobs, l.current = slices.Concat(jobs, l.jobs), queueStep{}
	l.stopWatchdog()
	return nil, false
}

// step runs one step of a job. For an apply job, it also returns how many groups were executing entries when it began.
func (l *jobQueue) step(j replica.Job) (done bool, executing int32) {
	if a, applies := j.(*replica.ApplyJob); applies {
		if l.g.s.shared.HasSeveralGroups() {
			a.Prefetch()
		}
		executing = l.g.s.executing.Add(1)
		defer l.g.s.executing.Add(-1)
	}
	return j.Step(), executing
}

// runJob runs a job to its end, or drops it if the queue is closed. It returns false if the job has queries left at the
// end of their slice.
func (l *jobQueue) runJob(j replica.Job) bool {
	for {
		began := l.g.s.clock.Now()
		l.mu.Lock()
		why := l.closed
		l.steps++
		l.current = queueStep{j, began}
		l.mu.Unlock()
		if why != nil {
			j.Drop(why)
			return true
		}
		if q, ok := j.(*replica.QueryJob); ok {
			q.PauseAfter(l.g.s.shared, began+l.queryTimeLeft)
		}
		done, executing := l.step(j)
		ended := l.g.s.clock.Now()
		took := ended - began
		if t, ok := j.(interface{ Took(time.Duration) }); ok {
			t.Took(took)
		}
		if a, ok := j.(*replica.ApplyJob); ok {
			l.g.reportSlowApply(a.NoteStep(l.g.s.shared, ended, took, executing, done), took)
		}
		l.closeOnError(replica.MachineFailure(j))
		switch j.(type) {
		case *replica.StreamRestoreJob:
			l.mu.Lock()
			l.bypass = false
			l.mu.Unlock()
		case *replica.QueryJob:
			l.queryTimeLeft -= took
			return done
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
