package engine

import (
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// startClockSkewScenario slows the leader's clock and speeds up all other clocks, each by the fault's drift, and then
// cuts the leader off. The leader's lease then lasts as long as possible, and the followers' promises not to vote expire
// as early as possible.
func (w *world) startClockSkewScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil || w.plan.ClockDriftPPM == 0 {
		return false
	}
	apart := math.Abs(f.X - 1)
	for _, h := range w.hosts {
		h.setClockRate(1 + apart)
	}
	leader.setClockRate(1 - apart)
	w.after(f.For, func() {
		for _, h := range w.hosts {
			h.setClockRate(1)
		}
	})
	// Trigger several heartbeat rounds with reads just before cutting the leader off, so that its lease ends as late as
	// possible. A lease starts when the previous round was confirmed.
	cut := w.plan.HeartbeatInterval + randomDuration(w.netRand, 2*w.plan.HeartbeatInterval)
	roundInterval := 2*w.plan.DelayMax + 6*w.plan.StepMax
	for k := range time.Duration(4) {
		leader.after(cut+k*roundInterval, func() { leader.readIfLeader(f.N%w.plan.Groups, raft.Linearizable) })
	}
	w.after(cut+4*roundInterval, func() {
		if w.faultsEnded {
			return
		}
		who := leader.number
		end := w.net.addCut(func(from, to int) bool { return from == who || to == who })
		for _, h := range w.hosts {
			h.reportGone(leader) // No promise may end because of this false report.
		}
		w.after(min(f.For, 3*w.plan.ElectionTimeoutMax), func() {
			if !w.faultsEnded {
				end()
			}
		})
		for k := range time.Duration(12) {
			leader.after(k*w.plan.ElectionTimeoutMin/6, func() { leader.readIfLeader(f.N%w.plan.Groups, raft.Lease) })
		}
	})
	return true
}

// readIfLeader starts a read from within the server's process, if the server leads the group.
func (h *host) readIfLeader(group int, level raft.Level) {
	if h.world.faultsEnded {
		return
	}
	if r := h.replicas[group]; r.seen.role == raft.RoleLeader && !r.seen.stopped {
		r.readLocally(raft.Consistency{Level: level})
	}
}

// readLocally starts a read from within the replica's process. The oracle checks the answer, but does not require one,
// because a crash ends the caller too.
func (r *replica) readLocally(c raft.Consistency) {
	w := r.host.world
	k := &op{kind: CallRead, group: r.oracle, invoked: w.now, acknowledgedAtStart: r.oracle.acknowledged, consistency: c}
	q := append([]byte{k.key}, w.plan.user.probeInput(CallRead)...)
	if r.rejectsAsBusy(&wire.ClientRequest{Method: wire.MethodQuery, Body: q}) {
		return // A real caller would get ErrBusy.
	}
	r.inputs.Query(q, c, false, probeCompletion{k})
	r.scheduleTurn()
}
