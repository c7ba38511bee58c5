package server

import (
	"container/list"
	"sync"

	"github.com/oarlock/oarlock/internal/replica"
)

// A server limits how many of its groups use files at the same time. Otherwise all groups would restore at once after a restart,
// and the process would run out of file descriptors (design/server.md#budgets). A server with only one group never
// reaches these limits.
const (
	restoresMax       = 8
	snapshotWritesMax = 8 // this includes the verification before a compaction
	downloadsMax      = 4
	recordWritesMax   = 256 // high, because records written together at a first start share files and syncs
)

// jobSlots holds the slots for each kind of job.
type jobSlots struct{ restores, snapshots, downloads, records slots }

// forJob returns the semaphore from which a job must take a slot, and its limit. It returns nil if the job needs no
// slot.
func (s *jobSlots) forJob(j replica.Job) (*slots, int) {
	if _, restores := j.(*replica.RestoreJob); restores {
		return &s.restores, restoresMax
	}
	if replica.WritesRecord(j) {
		return &s.records, recordWritesMax
	}
	if j.Lane() == replica.LaneSnapshot {
		return &s.snapshots, snapshotWritesMax
	}
	return nil, 0
}

// slots is a semaphore whose waiters need no goroutine. It serves them in order.
type slots struct {
	mu      sync.Mutex
	taken   int
	waiting list.List // the queued requests, of type *slotWait
}

// slotWait is a queued request for a slot.
type slotWait struct {
	slots   *slots
	granted func()
	place   *list.Element // the element in slots.waiting; nil once the wait has ended; guarded by slots.mu
}

// acquire takes a slot and returns nil if fewer than limit slots are in use. Otherwise it queues a request and returns
// it. Once a slot is free, release calls the granted callback, which must not block.
func (s *slots) acquire(limit int, granted func()) *slotWait {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken < limit {
		s.taken++
		return nil
	}
	w := &slotWait{slots: s, granted: granted}
	w.place = s.waiting.PushBack(w)
	return w
}

func (s *slots) release() {
	s.mu.Lock()
	first := s.waiting.Front()
	if first == nil {
		s.taken--
		s.mu.Unlock()
		return
	}
	w := s.waiting.Remove(first).(*slotWait)
	w.place = nil
	s.mu.Unlock()
	w.granted()
}

func (s *slots) hasWaiters() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waiting.Len() > 0
}

// cancel withdraws the request for a slot. It returns false if the slot was already granted.
func (w *slotWait) cancel() bool {
	w.slots.mu.Lock()
	defer w.slots.mu.Unlock()
	if w.place == nil {
		return false
	}
	w.slots.waiting.Remove(w.place)
	w.place = nil
	return true
}
