package server

import (
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
)

// lane runs the jobs of one lane of one group, one at a time, in order, on a goroutine of the elastic pool that it
// gives back when it has none.
type lane struct {
	g       *group
	mu      sync.Mutex
	queue   []job
	spare   []job
	running bool
	closed  error
	job     func()

	steps    uint64    // the number of steps that have begun
	watchdog *watchdog // nil unless this is the apply queue
}

func (l *lane) init(g *group) {
	l.g = g
	l.job = l.run
}

func (l *lane) push(j job) {
	l.mu.Lock()
	if l.closed != nil {
		why := l.closed
		l.mu.Unlock()
		j.Drop(why)
		l.g.finished(j)
		return
	}
	l.queue = append(l.queue, j)
	start := !l.running
	l.running = true
	if start && l.watchdog != nil && !l.watchdog.armed {
		l.armWatchdog()
	}
	l.mu.Unlock()
	if start {
		l.g.s.elastic.run(l.job)
	}
}

func (l *lane) run() {
	for {
		l.mu.Lock()
		if len(l.queue) == 0 {
			l.running = false
			l.mu.Unlock()
			return
		}
		jobs := l.queue
		l.queue, l.spare = l.spare[:0], nil
		l.mu.Unlock()
		turn := false
		for i, j := range jobs {
			l.do(j)
			if a, ok := j.(*applyJob); ok && len(a.batch.Waiters) > 1 && len(a.batch.Waiters) <= smallBatchEntries {
				runtime.Gosched() // the callers that were just answered may have more commands for the next batch
			}
			if back(j) {
				l.g.inbox.finished(j)
			}
			turn = turn || matters(j)
			jobs[i] = nil
		}
		l.mu.Lock()
		l.spare = jobs[:0]
		l.mu.Unlock()
		if turn {
			l.g.runHere()
		}
	}
}

// do runs one job, unless the replica has stopped.
func (l *lane) do(j job) {
	for {
		l.mu.Lock()
		why := l.closed
		l.steps++
		l.mu.Unlock()
		if why != nil {
			j.Drop(why)
			break
		}
		began := l.g.s.clock.Now()
		done := j.Step()
		ended := l.g.s.clock.Now()
		took := ended - began
		if t, ok := j.(interface{ Took(time.Duration) }); ok {
			t.Took(took)
		}
		switch j := j.(type) {
		case *applyJob:
			l.g.timed(j, took)
			l.breaks(j.err)
			if done && len(j.batch.Waiters) > 0 { // else they are not the commands of this server
				l.g.s.shared.latency.apply.add(ended - j.since)
			}
		case *restoreJob:
			if !errors.Is(j.err, apply.ErrSnapshotUnusable) {
				l.breaks(j.err)
			}
		case *setBackJob:
			l.breaks(j.err)
		}
		if done {
			break
		}
	}
}

// breaks keeps what stands behind a failed apply or restore from the state machine: its replica is about to stop.
func (l *lane) breaks(why error) {
	if why == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed == nil {
		l.closed = apply.StoppedError(why)
	}
}

// close drops what is queued, and what comes.
func (l *lane) close(why error) {
	l.mu.Lock()
	if l.closed == nil {
		l.closed = why
	}
	jobs := l.queue
	l.queue = nil
	l.stopWatchdog()
	l.mu.Unlock()
	for _, j := range jobs {
		j.Drop(why)
		l.g.finished(j)
	}
}

// timed is part of the jobs whose steps are timed: how often snapshots are taken follows from it.
type timed struct{ took time.Duration }

// Took records how long a step took, measured with the clock used for replica.Turn. Call it after each Step. If it is
// never called, snapshots are triggered by log size alone rather than also by execution time.
func (t *timed) Took(d time.Duration) { t.took += d }
