package server

import (
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/system/prefetch"
)

// scheduler runs the turns of all groups on a few goroutines. Its queue holds only groups that need a turn.
type scheduler struct {
	mu           sync.Mutex
	nonEmpty     *sync.Cond
	queue        []*group // a ring buffer
	head, length int
	hasBacklog   atomic.Bool // length is not zero
	idle         int
	closed       bool
	done         sync.WaitGroup
}

func newScheduler(workers int) *scheduler {
	s := &scheduler{queue: make([]*group, 16)}
	s.nonEmpty = sync.NewCond(&s.mu)
	s.done.Add(workers)
	for range workers {
		go s.runWorker()
	}
	return s
}

// push appends a group to the queue. The caller guarantees that the group is not already queued.
func (s *scheduler) push(g *group) {
	s.mu.Lock()
	if s.length == len(s.queue) {
		grown := make([]*group, 2*s.length)
		for k := range s.length {
			grown[k] = s.queue[(s.head+k)%s.length]
		}
		s.queue, s.head = grown, 0
	}
	s.queue[(s.head+s.length)%len(s.queue)] = g
	s.length++
	if s.length == 1 {
		s.hasBacklog.Store(true)
	}
	if s.idle > 0 {
		s.nonEmpty.Signal()
	}
	s.mu.Unlock()
}

// A worker yields before a turn, so that runnable callers can add their requests to it. While other groups are queued,
// the wait in the queue has that effect, and the worker yields only after turnsPerYield turns.
const turnsPerYield = 64

func (s *scheduler) runWorker() {
	defer s.done.Done()
	for turns := 0; ; turns++ {
		s.mu.Lock()
		for s.length == 0 && !s.closed {
			s.idle++
			s.nonEmpty.Wait()
			s.idle--
		}
		if s.length == 0 {
			s.mu.Unlock()
			return
		}
		g := s.queue[s.head]
		s.queue[s.head] = nil
		s.head = (s.head + 1) % len(s.queue)
		s.length--
		last := s.length == 0
		if last {
			s.hasBacklog.Store(false)
		} else {
			prefetch.Value(s.queue[s.head])
		}
		s.mu.Unlock()
		if last || turns%turnsPerYield == 0 {
			runtime.Gosched()
		}
		g.run()
	}
}

// close stops the workers once the queue is empty, and waits for them.
func (s *scheduler) close() {
	s.mu.Lock()
	s.closed = true
	s.nonEmpty.Broadcast()
	s.mu.Unlock()
	s.done.Wait()
}

// workerPool runs functions that may block. It has no limit of its own, because its callers limit their work: one job per
// queue, and a few fillJobs.
//
// While functions are queued, the pool always wakes or starts one more goroutine, so no function waits for another to
// return. In a burst of short functions, a running goroutine takes most of them, which saves goroutine switches.
type workerPool struct {
	mu        sync.Mutex
	queue     []func() // the waiting functions start at head
	head      int
	runs      uint64 // the number of calls to run
	coming    bool   // a goroutine was woken or started, and has not looked at the queue yet
	idle      []chan struct{}
	extraIdle int // how many idle goroutines are kept in addition to idleWorkersMin
	closed    bool
	done      sync.WaitGroup
}

// The pool keeps idleWorkersMin idle goroutines, and one more for each further group up to idleWorkersMax. Many groups
// start their jobs in bursts, and a new goroutine must grow its stack first.
const (
	idleWorkersMin = 8
	idleWorkersMax = 128
)

func (e *workerPool) setGroups(groups int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.extraIdle = min(groups-1, idleWorkersMax-idleWorkersMin)
}

func (e *workerPool) run(f func()) {
	e.mu.Lock()
	e.queue = append(e.queue, f)
	e.runs++
	e.unlockAndWake()
}

func (e *workerPool) handOffs() uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.runs
}

// unlockAndWake releases mu, and wakes or starts a goroutine if the queue needs one.
func (e *workerPool) unlockAndWake() {
	if e.coming || e.head == len(e.queue) {
		e.mu.Unlock()
		return
	}
	e.coming = true
	if n := len(e.idle); n > 0 {
		wake := e.idle[n-1]
		e.idle = e.idle[:n-1]
		e.mu.Unlock()
		wake <- struct{}{}
		return
	}
	e.done.Add(1)
	e.mu.Unlock()
	go e.runWorker()
}

func (e *workerPool) runWorker() {
	defer e.done.Done()
	wake := make(chan struct{}, 1)
	for woken := true; woken; _, woken = <-wake {
		e.mu.Lock()
		e.coming = false
		for e.head < len(e.queue) {
			f := e.take()
			e.unlockAndWake()
			f()
			e.mu.Lock()
		}
		if e.closed || len(e.idle) >= idleWorkersMin+e.extraIdle {
			e.mu.Unlock()
			return
		}
		e.idle = append(e.idle, wake)
		e.mu.Unlock()
	}
}

// take removes the oldest function. The caller holds mu.
func (e *workerPool) take() func() {
	f := e.queue[e.head]
	e.head++
	if 2*e.head >= len(e.queue) {
		left := copy(e.queue, e.queue[e.head:])
		clear(e.queue[left:])
		e.queue, e.head = e.queue[:left], 0
	}
	return f
}

// close stops the idle goroutines. Busy goroutines exit when their functions return.
func (e *workerPool) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for _, wake := range e.idle {
		close(wake)
	}
	e.idle = nil
}

// fillPool runs the fill jobs of all groups, a few at a time. The limit keeps many lagging followers from using up the
// disk bandwidth and the memory.
type fillPool struct {
	s       *Server
	mu      sync.Mutex
	queue   []queuedFill
	running int
}

type queuedFill struct {
	group *group
	job   replica.Job
}

const fillWorkersMax = 4

func (f *fillPool) push(g *group, j replica.Job) {
	f.mu.Lock()
	f.queue = append(f.queue, queuedFill{g, j})
	start := f.running < fillWorkersMax
	if start {
		f.running++
	}
	f.mu.Unlock()
	if start {
		f.s.pool.run(f.run)
	}
}

func (f *fillPool) run() {
	for {
		f.mu.Lock()
		if len(f.queue) == 0 {
			f.running--
			f.mu.Unlock()
			return
		}
		next := f.queue[0]
		f.queue[0] = queuedFill{}
		f.queue = f.queue[1:]
		f.mu.Unlock()
		if err := next.group.stopCause(); err != nil {
			next.job.Drop(err)
		} else {
			for !next.job.Step() {
			}
		}
		next.group.returnJob(next.job)
	}
}
