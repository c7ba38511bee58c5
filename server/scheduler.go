package server

import (
	"runtime"
	"sync"
)

// scheduler runs groups that have something to do on a few goroutines. A group that has nothing to do is not in it.
type scheduler struct {
	mu           sync.Mutex
	nonEmpty     *sync.Cond
	queue        []*group // a ring
	head, length int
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

// push puts a group at the end of the queue. The caller has made sure that it is in it once.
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
	if s.idle > 0 {
		s.nonEmpty.Signal()
	}
	s.mu.Unlock()
}

func (s *scheduler) runWorker() {
	defer s.done.Done()
	for {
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
		s.mu.Unlock()
		runtime.Gosched()
		g.run()
	}
}

// close lets the workers end once the queue is empty, and waits for them.
func (s *scheduler) close() {
	s.mu.Lock()
	s.closed = true
	s.nonEmpty.Broadcast()
	s.mu.Unlock()
	s.done.Wait()
}

// workerPool runs functions that may take long: a goroutine that is idle takes the next one, and if there is none another
// is started. What bounds their number is what is asked of it: one apply at a time for a group, a few fills.
type workerPool struct {
	mu     sync.Mutex
	idle   []chan func()
	closed bool
	done   sync.WaitGroup
}

// idleWorkersMax is how many goroutines stay when there is nothing to do.
const idleWorkersMax = 8

func (e *workerPool) run(f func()) {
	e.mu.Lock()
	if n := len(e.idle); n > 0 {
		next := e.idle[n-1]
		e.idle = e.idle[:n-1]
		e.mu.Unlock()
		next <- f
		return
	}
	e.done.Add(1)
	e.mu.Unlock()
	go e.runWorker(f)
}

func (e *workerPool) runWorker(f func()) {
	defer e.done.Done()
	var next chan func()
	for f != nil {
		f()
		f = nil
		e.mu.Lock()
		if !e.closed && len(e.idle) < idleWorkersMax {
			if next == nil {
				next = make(chan func(), 1)
			}
			e.idle = append(e.idle, next)
			e.mu.Unlock()
			f = <-next
			continue
		}
		e.mu.Unlock()
	}
}

// close sends idle goroutines home; those that work end by themselves.
func (e *workerPool) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for _, next := range e.idle {
		close(next)
	}
	e.idle = nil
}
