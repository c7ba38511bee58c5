package engine

import (
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

var checkTimerFires = &check{71, "restarts of all servers do not postpone a timer for ever", nil}

// commandDueLate is like commandDue, with a delay of restartedTimer.
const commandDueLate commandKind = 71

// The timer that checkTimerAcrossRestarts sets is longer than the time between two restarts. It fires within
// restartedRunCount runs if at least half of each run's cluster time survives the restart.
const (
	restartedTimer    = 1800 * time.Millisecond
	restartedRun      = 600 * time.Millisecond
	restartedRunCount = int(2*restartedTimer/restartedRun) + 1
)

// checkTimerAcrossRestarts sets a timer in the first group, and then restarts all servers at once, again and again.
// Only the log carries cluster time across such a restart.
func (w *world) checkTimerAcrossRestarts() {
	if w.failure != nil || w.plan.Seed%8 != 5 || w.leaderOf(0) == nil {
		return
	}
	for _, h := range w.hosts {
		if !h.up || !h.hasIntactStore() || h.snapshotCorrupted {
			return // Skip this scenario, because the group may need every server that is left.
		}
	}
	w.traceBoth("a timer is set, and all servers restart before it is due")
	r, k := w.leaderOf(0), w.newOp(CallDue, 0, w.oracle.groups[0])
	body := command{commandDueLate, k.number, k.key, 0}.encode(0)
	r.inputs.Propose(core.Proposal{
		Group: r.group, Kind: raft.KindCommand, Command: append(body, w.plan.user.probeInput(CallAppend)...),
	}, probeCompletion{k})
	r.scheduleTurn()
	w.waitFor(w.probeTimeout(), checkAvailability, func() string { return describeUnanswered([]*op{k}) })
	for run := 0; w.failure == nil; run++ {
		w.runUntil(w.now + restartedRun)
		w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
		if w.failure != nil || w.leaderOf(0).machine.due == 0 {
			return
		}
		if run == restartedRunCount {
			w.fail(checkTimerFires, "group 1: a timer of %v has not fired after %d process runs of at least %v each",
				restartedTimer, run+1, restartedRun)
			return
		}
		for _, h := range w.hosts {
			h.kill(time.Millisecond)
		}
		w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	}
}
