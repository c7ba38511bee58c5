package apply

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// When all servers restart, cluster time resumes from the last log entry. So while a timer is pending, the leader periodically
// appends clock entries to save the elapsed time. The interval starts small in each term and doubles, so that even a short term
// saves half of its duration. Later it grows with the age of the term, so that a distant timer costs few writes.
const (
	clockStepFirst    = int64(25 * time.Millisecond)
	clockStepSteady   = int64(500 * time.Millisecond)
	clockStepFraction = 8 // a long interval is min(age of the term, time until due) divided by this
)

// termStart is the cluster time at which this Applier first saw a term. It is not replicated: it decides only when this
// server, as the leader, appends an entry.
type termStart struct {
	term raft.Term
	time int64
}

// NextDue returns the cluster time at which the group needs its next entry. That is when a session, an upload or a timer
// of the machine expires. For uploads and timers it may be earlier, to save the elapsed time in the log. Sessions do not
// need that, because a late expiry costs only memory.
func (a *Applier) NextDue() (int64, bool) {
	if a.termStart.term != a.term {
		a.termStart = termStart{a.term, a.clusterTime}
	}
	due, ok := a.nextTimer()
	if ok && due > a.clusterTime {
		age, left := a.clusterTime-a.termStart.time, due-a.clusterTime
		step := max(min(max(age, clockStepFirst), clockStepSteady), min(age, left)/clockStepFraction)
		due = a.clusterTime + min(step, left)
	}
	if d, has := a.sessions.nextDue(); has && (!ok || d < due) {
		return d, true
	}
	return due, ok
}

// nextTimer returns the earliest cluster time at which an upload or a timer of the machine expires.
func (a *Applier) nextTimer() (due int64, ok bool) {
	if a.scheduled != nil && !a.awaitsFirstVersion() && !a.AwaitsInitialState() {
		due, ok = a.callNextDue()
		a.hasTimers.Store(ok)
	}
	if d := a.upload.expiryTime(); a.upload.ID != 0 && (!ok || d < due) {
		return d, true
	}
	return due, ok
}

func (a *Applier) callNextDue() (due int64, ok bool) {
	underLevel(a.level(), func() { due, ok = a.scheduled.NextDue() })
	return due, ok
}

// callExpire does not mark level 3, for the reason that underLevel gives.
func (a *Applier) callExpire(i raft.Index) {
	if a.level() >= wire.LevelReload {
		a.scheduled.Expire(uint64(i), a.clusterTime)
		return
	}
	executeOld([]statemachine.Entry{a.lastEntry()}, func() { a.scheduled.Expire(uint64(i), a.clusterTime) })
}

// HasTimers reports whether the machine had a timer at the last call of NextDue. It is safe for concurrent use.
func (a *Applier) HasTimers() bool { return a.hasTimers.Load() }
