package server

import (
	"container/heap"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/raft"
)

// deadlineTimer wakes groups at their deadlines, using one heap, one goroutine and one timer for all groups. Every
// heartbeat postpones a deadline, so postponing does not touch the heap. Instead, the timer fires at the old deadline and
// only then updates the group's position in the heap.
type deadlineTimer struct {
	clock       Clock
	mu          sync.Mutex
	heap        deadlineHeap
	rescheduled chan struct{}
	quit        chan struct{}
	done        chan struct{}
	wakeAt      time.Duration // when the goroutine wakes next; raft.Never if no deadline is pending
}

func newDeadlineTimer(c Clock) *deadlineTimer {
	a := &deadlineTimer{clock: c, rescheduled: make(chan struct{}, 1), quit: make(chan struct{}), done: make(chan struct{}), wakeAt: raft.Never}
	go a.run()
	return a
}

// setDeadline sets the time of a group's next turn.
func (a *deadlineTimer) setDeadline(g *group, at time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	g.deadline = at
	switch {
	case g.heapDeadline <= at && g.inHeap:
		return // leave the heap alone: when the earlier timer fires, it picks up the new deadline
	case at == raft.Never:
		return
	case g.inHeap:
		g.heapDeadline, a.heap[g.heapIndex].at = at, at
		heap.Fix(&a.heap, g.heapIndex)
	default:
		g.heapDeadline, g.inHeap = at, true
		heap.Push(&a.heap, g)
	}
	if at < a.wakeAt {
		a.wakeAt = at
		chans.Notify(a.rescheduled)
	}
}

func (a *deadlineTimer) run() {
	defer close(a.done)
	for {
		wait := a.wakeDueGroups()
		var c <-chan time.Time
		stop := func() bool { return false }
		if wait >= 0 {
			c, stop = a.clock.NewTimer(wait)
		}
		select {
		case <-c:
		case <-a.rescheduled:
		case <-a.quit:
			stop()
			return
		}
		stop()
	}
}

// wakeDueGroups wakes every group whose deadline has passed. It returns the time until the next deadline, or a negative
// value if there is none.
func (a *deadlineTimer) wakeDueGroups() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.heap) > 0 {
		now := a.clock.Now()
		g := a.heap[0].group
		if g.heapDeadline > now {
			a.wakeAt = g.heapDeadline
			return g.heapDeadline - now
		}
		if g.deadline > now && g.deadline != raft.Never {
			g.heapDeadline, a.heap[0].at = g.deadline, g.deadline
			heap.Fix(&a.heap, 0)
			continue
		}
		heap.Pop(&a.heap)
		g.inHeap = false
		if g.deadline <= now {
			g.requestTurn()
		}
	}
	a.wakeAt = raft.Never
	return -1
}

func (a *deadlineTimer) close() {
	close(a.quit)
	<-a.done
}

// deadlineHeap orders groups by heapDeadline.
type deadlineHeap []deadlineEntry

// deadlineEntry has a copy of the group's heapDeadline, so that a comparison does not load the group's memory.
type deadlineEntry struct {
	at    time.Duration
	group *group
}

func (h deadlineHeap) Len() int { return len(h) }

func (h deadlineHeap) Less(i, j int) bool { return h[i].at < h[j].at }

func (h deadlineHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].group.heapIndex, h[j].group.heapIndex = i, j
}

// Push implements heap.Interface.
func (h *deadlineHeap) Push(x any) {
	g := x.(*group)
	g.heapIndex = len(*h)
	*h = append(*h, deadlineEntry{at: g.heapDeadline, group: g})
}

// Pop implements heap.Interface.
func (h *deadlineHeap) Pop() any {
	old := *h
	g := old[len(old)-1].group
	old[len(old)-1] = deadlineEntry{}
	*h = old[:len(old)-1]
	return g
}
