package pebblefence

import (
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// compactionScheduler decides when Pebble may start a compaction. It differs from Pebble's own scheduler in three ways:
//   - It starts no compaction until Open has succeeded. A failing Open frees state that a running compaction uses, and
//     the compaction would crash the process.
//   - It starts no compaction after the store has failed, because Pebble would retry that compaction forever.
//   - It does not wake up ten times a second in an idle store, and leaves no goroutine behind if Open fails.
type compactionScheduler struct {
	fence *Fence

	startMu sync.Mutex // held while starting compactions; lock it before mu
	mu      sync.Mutex // never held during a call that takes Pebble's locks
	db      pebble.DBForCompaction
	enabled bool
	stopped bool
	running int  // running compactions, plus the slot that startWaiting has reserved
	waiting bool // true if Pebble may have a compaction that is waiting for permission to start
}

var _ pebble.CompactionScheduler = (*compactionScheduler)(nil)

// Register is called by Pebble's Open.
func (s *compactionScheduler) Register(_ int, db pebble.DBForCompaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.db = db
}

// Unregister is called by Pebble's Close. No compaction starts after it returns.
func (s *compactionScheduler) Unregister() {
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.startMu.Lock()
	defer s.startMu.Unlock()
}

// enable allows compactions, and starts any that Pebble has requested so far.
func (s *compactionScheduler) enable() {
	s.mu.Lock()
	s.enabled = true
	s.mu.Unlock()
	s.startWaiting()
}

// TrySchedule is called when Pebble wants to start a compaction. After a refusal, Pebble does not ask again but waits
// for a call to Schedule. Every refusal must therefore lead to a later grant, or level 0 would fill up until every write
// hangs.
func (s *compactionScheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasFreeSlot() {
		s.waiting = true
		return false, nil
	}
	s.running++
	return true, compactionGrant{s}
}

// hasFreeSlot reports whether one more compaction may run. The caller must hold mu.
func (s *compactionScheduler) hasFreeSlot() bool {
	return s.enabled && !s.stopped && !s.fence.Failed() && s.running < s.db.GetAllowedWithoutPermission()
}

// reserveSlot counts one more compaction as running if Pebble may have one waiting and the limit allows it. It reports
// whether it did so.
func (s *compactionScheduler) reserveSlot() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.waiting || !s.hasFreeSlot() {
		return false
	}
	s.running++
	s.waiting = false // Set again when TrySchedule refuses a compaction or startWaiting starts one.
	return true
}

// startWaiting starts waiting compactions until the limit is reached. A concurrent TrySchedule may be refused only because this
// loop has reserved a slot. That request is not lost: the refusal sets s.waiting, so the loop runs once more.
func (s *compactionScheduler) startWaiting() {
	s.startMu.Lock()
	defer s.startMu.Unlock()
	for s.reserveSlot() {
		waiting, _ := s.db.GetWaitingCompaction()
		started := waiting && s.db.Schedule(compactionGrant{s})
		s.mu.Lock()
		if started {
			s.waiting = true // Check again: Pebble may have more compactions, and will not request them itself.
		} else {
			s.running--
		}
		s.mu.Unlock()
	}
}

// UpdateGetAllowedWithoutPermission is called after a flush, when Pebble may have raised its limit on compactions. The
// caller holds Pebble's locks, so a new goroutine starts the compactions. Either Unregister waits for that goroutine,
// or the goroutine finds the scheduler stopped.
func (s *compactionScheduler) UpdateGetAllowedWithoutPermission() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting && s.hasFreeSlot() {
		go s.startWaiting()
	}
}

// compactionGrant is the permission to run one compaction.
type compactionGrant struct{ scheduler *compactionScheduler }

func (compactionGrant) Started()                                          {}
func (compactionGrant) MeasureCPU(pebble.CompactionGoroutineKind)         {}
func (compactionGrant) CumulativeStats(pebble.CompactionGrantHandleStats) {}

// Done is called when the compaction has ended.
func (g compactionGrant) Done() {
	g.scheduler.mu.Lock()
	g.scheduler.running--
	g.scheduler.mu.Unlock()
	g.scheduler.startWaiting()
}
