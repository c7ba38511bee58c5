package sim

import (
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// State machines that do not get on: the other half of the end of a run (disturb.go). Servers keep their logs, answer
// their leader and vote all the time; only what is committed is not executed.

// How long state machines are held, and how soon something has to come of it, in election timeouts.
const (
	hangTimeouts     = 12
	reactionTimeouts = 5
)

// hangApplyUntil keeps the state machines of a server from executing anything until a time.
func (h *host) hangApplyUntil(until time.Duration) { h.applyHungUntil = max(h.applyHungUntil, until) }

// checkHungMachines has state machines of the first group hang, alone, so that it can be said exactly what must come of it.
func (w *world) checkHungMachines() {
	if w.failure != nil {
		return
	}
	leader := w.leaderOf(0)
	var others []*host
	for _, v := range w.oracle.groups[0].committedMembership().Membership.Voters {
		h := w.hostOf(v)
		if !h.hasIntactStore() || !h.up {
			return // each of them may be needed
		}
		if leader != nil && h != leader.h {
			others = append(others, h)
		}
	}
	if leader == nil || len(others) < 2 {
		return
	}
	first := 0 // whom a leader that knows nothing of state machines would choose
	for k, h := range others {
		if w.plan.priority(h.number) > w.plan.priority(others[first].number) {
			first = k
		}
	}
	began := w.now
	switch w.plan.Seed / 3 % 4 {
	case 0:
		w.checkHungSuccessor(leader, others[first])
	case 1:
		w.checkHungLeader(leader, others[first])
	case 2:
		w.checkEntryHungEverywhere(leader, others)
	default:
		w.checkHungFollowers(leader, others)
	}
	w.runUntil(max(w.now, began+hangTimeouts*w.plan.ElectionTimeoutMax))
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

// checkHungSuccessor has one follower execute nothing while commands are executed, and then the leader give leadership away.
func (w *world) checkHungSuccessor(leader *replica, heir *host) {
	timeout, term := w.plan.ElectionTimeoutMax, leader.seen.term
	w.traceBoth("the state machine of server %v executes nothing, and then leadership is transferred", heir)
	heir.hangApplyUntil(w.now + hangTimeouts*timeout)
	calls := []*op{w.probeGroup(0, CallAppend)}
	w.runUntil(w.now + 2*timeout)
	if w.failure != nil || leader != w.leaderOf(0) || leader.seen.term != term {
		return // it had a reason of its own
	}
	leader.in.StepDown(nobody{})
	leader.scheduleTurn()
	w.runUntil(w.now + timeout)
	if w.failure == nil && w.oracle.groups[0].leaders[term+1] == heir.number { // it may have given it away again since
		w.fail(checkLeaderExecutes, "group 1: leadership was transferred to server %v, whose state machine hangs, although others work", heir)
		return
	}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return w.missingWorkingLeader(heir) })
	if w.failure == nil {
		calls = append(calls, w.probeGroup(0, CallAppend))
	}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return describeUnanswered(calls) })
}

// missingWorkingLeader says whether the first group has no leader, or one of those that execute nothing.
func (w *world) missingWorkingLeader(held ...*host) string {
	r := w.leaderOf(0)
	if r == nil {
		return "group 1 has no leader"
	}
	for _, h := range held {
		if r.h == h {
			return sprintf("the leader of group 1 is server %v, whose state machine hangs, although others work", h)
		}
	}
	return ""
}

// checkHungLeader has the leader execute nothing any more, and one of the others neither.
func (w *world) checkHungLeader(leader *replica, other *host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("the state machines of the leader, server %v, and of server %v execute nothing", leader.h, other)
	leader.h.hangApplyUntil(w.now + hangTimeouts*timeout)
	other.hangApplyUntil(w.now + hangTimeouts*timeout)
	w.probeGroup(0, CallAppend) // its caller is answered when the leader executes again
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return w.missingWorkingLeader(leader.h, other) })
	if w.failure != nil {
		return
	}
	calls := []*op{w.probeGroup(0, CallAppend)}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return describeUnanswered(calls) })
}

// checkEntryHungEverywhere has an entry hang everywhere. Leadership must not go round: each server that takes over has executed more
// than the one before.
func (w *world) checkEntryHungEverywhere(leader *replica, others []*host) {
	timeout, term := w.plan.ElectionTimeoutMax, leader.seen.term
	w.traceBoth("no state machine executes anything")
	for _, h := range append(others, leader.h) {
		h.hangApplyUntil(w.now + hangTimeouts*timeout)
	}
	w.probeGroup(0, CallAppend)
	w.runUntil(w.now + (hangTimeouts-1)*timeout)
	if r := w.leaderOf(0); w.failure == nil && (r == nil || r.seen.term > term+2) {
		w.fail(checkNoElectionLoop, "group 1: there were elections again and again since term %d, while all state machines hang", term)
	}
}

// checkHungFollowers has the leader crash while none of the others executes anything. One of them has to lead all the same: it
// has the log.
func (w *world) checkHungFollowers(leader *replica, others []*host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("all state machines except the leader's hang, and then the leader crashes")
	for _, h := range others {
		h.hangApplyUntil(w.now + hangTimeouts*timeout)
	}
	call := w.probeGroup(0, CallAppend)
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return describeUnanswered([]*op{call}) })
	if w.failure != nil || leader != w.leaderOf(0) {
		return
	}
	leader.h.crash(hangTimeouts * timeout)
	w.waitFor(reactionTimeouts*timeout, checkLeaderDespiteLag, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return "group 1 has no leader, because no server has executed all committed entries"
		}
		return ""
	})
}

// hangMachines is the fault: the state machine of one server hangs, or those of all where N says so.
func (w *world) hangMachines(f *Fault, h *host) {
	for _, other := range w.hosts {
		if other == h || f.N%4 == 0 {
			other.hangApplyUntil(w.now + f.For)
		}
	}
}

// addApplyHangs plans state machines that hang.
func (p *Plan) addApplyHangs(r *rand.Rand) {
	if r.IntN(3) != 0 {
		return
	}
	for range 1 + r.IntN(3) {
		p.addFault(p.randomFault(r, FaultHungApply))
	}
}

// countHangTrace counts what came of state machines that do not get on.
func (w *world) countHangTrace(t *raft.Trace) {
	switch {
	case t.Kind == raft.TraceTransfer && t.Reason == "its state machine hangs":
		w.countSituation(sawHungMachine)
	case t.Kind == raft.TraceTransfer && t.Reason == "its state machine is behind":
		w.countSituation(sawBehindLeader)
	case t.Kind == raft.TraceDelayed:
		w.countSituation(sawElectionDelayed)
	}
}
