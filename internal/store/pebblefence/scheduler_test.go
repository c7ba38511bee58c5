package pebblefence

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/store/storedir"
)

// fakeCompactingDB requests compactions in the same way as pebble.DB: after a refusal, it makes no further request
// until Schedule is called.
type fakeCompactingDB struct {
	scheduler  *compactionScheduler
	allowed    int
	remaining  int  // the number of compactions still to run
	waiting    bool // true while waiting for a call to Schedule
	running    []pebble.CompactionGrantHandle
	afterQuery func() // called just before GetWaitingCompaction returns its result
}

// maybeSchedule imitates what pebble.DB does after each flush and each compaction.
func (d *fakeCompactingDB) maybeSchedule() {
	for d.remaining > 0 && !d.waiting {
		ok, grant := d.scheduler.TrySchedule()
		if !ok {
			d.waiting = true
			return
		}
		d.start(grant)
	}
}

func (d *fakeCompactingDB) start(grant pebble.CompactionGrantHandle) {
	d.remaining--
	d.running = append(d.running, grant)
}

// finishOldest completes the oldest running compaction.
func (d *fakeCompactingDB) finishOldest() {
	grant := d.running[0]
	d.running = d.running[1:]
	grant.Done()
	d.maybeSchedule()
}

func (d *fakeCompactingDB) GetAllowedWithoutPermission() int { return d.allowed }

func (d *fakeCompactingDB) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	d.waiting = d.waiting && d.remaining > 0
	waiting := d.waiting
	if asked := d.afterQuery; asked != nil {
		d.afterQuery = nil
		asked()
	}
	return waiting, pebble.WaitingCompaction{}
}

func (d *fakeCompactingDB) Schedule(grant pebble.CompactionGrantHandle) bool {
	if d.waiting = d.waiting && d.remaining > 0; !d.waiting {
		return false
	}
	d.start(grant)
	return true
}

func newFakeCompactingDB() *fakeCompactingDB {
	d := &fakeCompactingDB{scheduler: &compactionScheduler{fence: New(storedir.Kind{Name: "test"}, slog.New(slog.DiscardHandler))}, allowed: 1}
	d.scheduler.Register(1, d)
	return d
}

// One compaction runs and another waits. The first makes the second unnecessary, so the scheduler learns that nothing
// is waiting. At that moment, a flush on another goroutine requests a compaction, and is refused because the scheduler
// has reserved the slot. That compaction must still start.
func TestCompactionRefusedBecauseOfAReservedSlotStartsLater(t *testing.T) {
	d := newFakeCompactingDB()
	d.scheduler.enable()
	d.remaining = 2
	d.maybeSchedule()
	d.remaining = 0
	d.afterQuery = func() {
		d.remaining = 1
		d.maybeSchedule()
		require.True(t, d.waiting, "this test needs a refusal")
	}
	d.finishOldest()
	require.Len(t, d.running, 1)
	require.Zero(t, d.remaining)
}

func TestAllCompactionsRunWithinTheConcurrencyLimit(t *testing.T) {
	d := newFakeCompactingDB()
	d.remaining = 5
	d.maybeSchedule()
	require.Empty(t, d.running, "none runs before Open has succeeded")
	d.scheduler.enable()
	for d.remaining > 0 || len(d.running) > 0 {
		require.Len(t, d.running, 1)
		d.finishOldest()
	}
}

// During a long compaction, level 0 grows so much that Pebble allows a second compaction in parallel.
func TestWaitingCompactionStartsWhenTheLimitRises(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newFakeCompactingDB()
		d.scheduler.enable()
		d.remaining = 2
		d.maybeSchedule()
		require.Len(t, d.running, 1)
		d.allowed = 2
		d.scheduler.UpdateGetAllowedWithoutPermission()
		synctest.Wait()
		require.Len(t, d.running, 2)
	})
}

func TestNoCompactionStartsAfterCloseOrFailure(t *testing.T) {
	for _, end := range []func(d *fakeCompactingDB){
		func(d *fakeCompactingDB) { d.scheduler.Unregister() },
		func(d *fakeCompactingDB) { d.scheduler.fence.Fail("write", "000001.log", pebble.ErrClosed) },
	} {
		d := newFakeCompactingDB()
		d.scheduler.enable()
		d.remaining = 2
		d.maybeSchedule()
		end(d)
		d.finishOldest()
		d.scheduler.UpdateGetAllowedWithoutPermission()
		require.Empty(t, d.running)
	}
}
