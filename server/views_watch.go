package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
)

// viewWatch looks after slow queries. Its timer runs only while the runner is in use.
type viewWatch struct {
	timer   *time.Timer
	isArmed bool
	// refusedLeaderRead is true if a query that needs the leader has found no slot, and none has become free since.
	refusedLeaderRead bool
}

// watchInterval also limits how long an idle group keeps its view, which on disk pins the old rows of all groups.
func (v *viewRunner) watchInterval() time.Duration {
	return min(v.g.replica.Options.ElectionTimeoutMax/2, time.Second)
}

// armWatch schedules the next check. The caller holds mu.
func (v *viewRunner) armWatch() {
	switch w := &v.watch; {
	case w.isArmed:
	case w.timer == nil:
		w.isArmed, w.timer = true, time.AfterFunc(v.watchInterval(), v.check)
	default:
		w.isArmed = true
		w.timer.Reset(v.watchInterval())
	}
}

func (v *viewRunner) stopWatch() {
	if v.watch.timer != nil {
		v.watch.timer.Stop()
	}
	v.setNote(nil)
}

// check runs on the watch's timer.
func (v *viewRunner) check() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed != nil {
		return
	}
	v.isCurrent.Store(false)
	v.releaseUnusedView()
	v.watch.isArmed = false
	if len(v.running)+len(v.waiting) > 0 {
		v.armWatch()
	}

	timeout := v.g.replica.Options.ElectionTimeoutMax
	longest, fullFor := v.durations(v.g.s.clock.Now())
	hadSlow := v.hasSlow.Swap(longest >= timeout)
	if !hadSlow && longest < timeout {
		return
	}
	defer v.g.requestTurn() // for queryTrials
	switch limit := replica.StuckTimeoutsLong * timeout; {
	case fullFor >= replica.ReadTimeoutFactor*timeout:
		why := fmt.Errorf("%d queries of group %d are running, and none has returned for %v, so this server refuses further ones; "+
			"run fewer long queries at once, or restart the server if they hang", v.slots, v.g.id, replica.ReadTimeoutFactor*timeout)
		v.setNote(why)
		v.watch.refusedLeaderRead = v.watch.refusedLeaderRead || slices.ContainsFunc(v.waiting, (*replica.ViewJob).NeedsLeader)
		v.refuseWaiting(fmt.Errorf("%w: %w", ErrBehind, why))
		return
	case longest >= limit:
		v.setNote(fmt.Errorf("a query of group %d has run for over %v, and keeps the rows of that moment in memory or on disk; "+
			"unless it is a long report, find it in the goroutine profile, and restart the server", v.g.id, limit))
	default:
		v.setNote(nil)
	}
	v.watch.refusedLeaderRead = false
}

// durations returns the age of the oldest running query, and for how long the same queries have taken all slots. The caller
// holds mu.
func (v *viewRunner) durations(now time.Duration) (longest, fullFor time.Duration) {
	taken, shortest := 0, now
	for _, run := range v.running {
		if run.view != nil {
			taken++
			longest, shortest = max(longest, now-run.query.Began), min(shortest, now-run.query.Began)
		}
	}
	if taken < v.slots {
		return longest, 0
	}
	return longest, shortest
}

func (v *viewRunner) setNote(note error) {
	v.g.s.shared.Notes.SetForGroup(v.g.id, fmt.Sprintf("queries of group %d", v.g.id), note)
}

// The remaining methods implement ViewQueries.

func (v *viewRunner) HasSlowQuery() bool { return v.hasSlow.Load() }

func (v *viewRunner) SlowQueries(now time.Duration) (slow []replica.RunningQuery) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, run := range v.running {
		if run.view != nil && now-run.query.Began >= v.g.replica.Options.ElectionTimeoutMax {
			slow = append(slow, run.query)
		}
	}
	return slow
}

func (v *viewRunner) StarvedFor(now time.Duration) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.watch.refusedLeaderRead {
		return 0
	}
	_, fullFor := v.durations(now)
	return fullFor
}
