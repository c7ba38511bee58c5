package pebblelog

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
)

// fakeCompactingDB requests compactions in the same way as pebble.DB: after a refusal, it makes no further request
// until Schedule is called.
type compactingDB struct {
	scheduler *scheduler
	allowed   int
	due       int  // the number of compactions still to run
	waiting   bool // true while waiting for a call to Schedule
	running   []pebble.CompactionGrantHandle
	asked     func() // called just before GetWaitingCompaction returns its result
}

// maybeSchedule imitates what pebble.DB does after each flush and each compaction.
func (d *compactingDB) maybeSchedule() {
	for d.due > 0 && !d.waiting {
		ok, grant := d.scheduler.TrySchedule()
		if !ok {
			d.waiting = true
			return
		}
		d.start(grant)
	}
}

func (d *compactingDB) start(grant pebble.CompactionGrantHandle) {
	d.due--
	d.running = append(d.running, grant)
}

// finishOldest completes the oldest running compaction.
func (d *compactingDB) finish() {
	grant := d.running[0]
	d.running = d.running[1:]
	grant.Done()
	d.maybeSchedule()
}

func (d *compactingDB) GetAllowedWithoutPermission() int { return d.allowed }

func (d *compactingDB) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	d.waiting = d.waiting && d.due > 0
	waiting := d.waiting
	if asked := d.asked; asked != nil {
		d.asked = nil
		asked()
	}
	return waiting, pebble.WaitingCompaction{}
}

func (d *compactingDB) Schedule(grant pebble.CompactionGrantHandle) bool {
	if d.waiting = d.waiting && d.due > 0; !d.waiting {
		return false
	}
	d.start(grant)
	return true
}

func newCompactingDB() *compactingDB {
	d := &compactingDB{scheduler: &scheduler{fence: newFence(slog.New(slog.DiscardHandler))}, allowed: 1}
	d.scheduler.Register(1, d)
	return d
}

// One compaction runs and another waits. The first makes the second unnecessary, so the scheduler learns that nothing
// is waiting. At that moment, a flush on another goroutine requests a compaction, and is refused because the scheduler
// has reserved the slot. That compaction must still start.
func TestCompactionThatIsRefusedWhileTheSchedulerAsksForOneStarts(t *testing.T) {
	d := newCompactingDB()
	d.scheduler.open()
	d.due = 2
	d.maybeSchedule()
	d.due = 0
	d.asked = func() {
		d.due = 1
		d.maybeSchedule()
		require.True(t, d.waiting, "this test needs a refusal")
	}
	d.finish()
	require.Len(t, d.running, 1)
	require.Zero(t, d.due)
}

func TestEveryCompactionStartsWithinWhatIsAllowed(t *testing.T) {
	d := newCompactingDB()
	d.due = 5
	d.maybeSchedule()
	require.Empty(t, d.running, "none runs before Open has succeeded")
	d.scheduler.open()
	for d.due > 0 || len(d.running) > 0 {
		require.Len(t, d.running, 1)
		d.finish()
	}
}

// During a long compaction, level 0 grows so much that Pebble allows a second compaction in parallel.
func TestWaitingCompactionStartsWhenMoreAreAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCompactingDB()
		d.scheduler.open()
		d.due = 2
		d.maybeSchedule()
		require.Len(t, d.running, 1)
		d.allowed = 2
		d.scheduler.UpdateGetAllowedWithoutPermission()
		synctest.Wait()
		require.Len(t, d.running, 2)
	})
}

func TestNoCompactionStartsInADatabaseThatIsClosedOrHasFailed(t *testing.T) {
	for _, end := range []func(d *compactingDB){
		func(d *compactingDB) { d.scheduler.Unregister() },
		func(d *compactingDB) { d.scheduler.fence.Fail("write", "000001.log", pebble.ErrClosed) },
	} {
		d := newCompactingDB()
		d.scheduler.open()
		d.due = 2
		d.maybeSchedule()
		end(d)
		d.finish()
		d.scheduler.UpdateGetAllowedWithoutPermission()
		require.Empty(t, d.running)
	}
}
