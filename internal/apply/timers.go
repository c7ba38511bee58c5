package apply

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Cluster time survives a restart of all servers only as far as it is in the log. While a timer is pending, the leader
// therefore appends clock entries before the timer is due. Their distance starts small in each term and doubles, so
// that even a short term keeps half of its time. It then grows in proportion, so that a distant timer costs few writes.
const (
	clockStepFirst    = int64(25 * time.Millisecond)
	clockStepSteady   = int64(500 * time.Millisecond)
	clockStepFraction = 8 // of the age of the term or of the time until the timer is due, whichever is less
)

// termStart is the cluster time at which this Applier first saw a term. It is not replicated: it decides only when this
// server, as the leader, appends an entry.
type termStart struct {
	term raft.Term
	time int64
}

// NextDue returns the cluster time at which the group needs its next entry: when a session, an upload or a timer of the
// machine expires, or when the time counted towards one of the last two must be saved. Sessions do not need that, because
// a late expiry costs only memory.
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
	if a.scheduled != nil && !a.awaitsFirstVersion() {
		due, ok = a.scheduled.NextDue()
	}
	if d := a.upload.expiryTime(); a.upload.ID != 0 && (!ok || d < due) {
		return d, true
	}
	return due, ok
}
