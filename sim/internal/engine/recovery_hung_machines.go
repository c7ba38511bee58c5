package engine

import (
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// The checks in this file make state machines hang at the end of a run. The affected servers keep saving entries,
// responding to the leader and voting. They only stop executing committed entries.

// How long state machines hang, and how soon the cluster must react, in election timeouts.
const (
	hangTimeouts     = 12
	reactionTimeouts = 5
)

// hangApplyUntil stops the server's state machines from executing entries until the given time.
func (h *host) hangApplyUntil(until time.Duration) { h.applyHungUntil = max(h.applyHungUntil, until) }

// checkHungMachines makes some state machines of the first group hang. No other fault interferes, so the expected
// outcome can be checked exactly.
func (w *world) checkHungMachines() {
	if w.failure != nil {
		return
	}
	leader := w.leaderOf(0)
	var others []*host
	for _, v := range w.oracle.groups[0].committedMembership().Membership.Voters {
		h := w.hostOf(v)
		if !h.hasIntactStore() || !h.up {
			return // Skip this scenario unless every voter is up and intact, because its checks may need them all.
		}
		if leader != nil && h != leader.host {
			others = append(others, h)
		}
	}
	if leader == nil || len(others) < 2 {
		return
	}
	first := 0 // first is the successor that a leader would choose if it ignored the state machines.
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

// checkHungSuccessor makes one follower's state machine hang, and then makes the leader step down. That follower must
// not become leader.
func (w *world) checkHungSuccessor(leader *replica, successor *host) {
	timeout, term := w.plan.ElectionTimeoutMax, leader.seen.term
	w.traceBoth("the state machine of server %v executes nothing, and then leadership is transferred", successor)
	successor.hangApplyUntil(w.now + hangTimeouts*timeout)
	calls := []*op{w.probeGroup(0, CallAppend)}
	w.runUntil(w.now + 2*timeout)
	if w.failure != nil || leader != w.leaderOf(0) || leader.seen.term != term {
		return // Leadership has changed for another reason.
	}
	leader.inputs.StepDown(ignoredResult{})
	leader.scheduleTurn()
	w.runUntil(w.now + timeout)
	// Check the winner of the next term rather than the current leader, because the winner may have stepped down again.
	if w.failure == nil && w.oracle.groups[0].leaders[term+1] == successor.number {
		w.fail(checkLeaderExecutes, "group 1: leadership was transferred to server %v, whose state machine hangs, although others work", successor)
		return
	}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return w.missingWorkingLeader(successor) })
	if w.failure == nil {
		calls = append(calls, w.probeGroup(0, CallAppend))
	}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return describeUnanswered(calls) })
}

// missingWorkingLeader returns "" if the first group has a leader that is not one of the hung servers, and otherwise
// describes the problem.
func (w *world) missingWorkingLeader(held ...*host) string {
	r := w.leaderOf(0)
	if r == nil {
		return "group 1 has no leader"
	}
	for _, h := range held {
		if r.host == h {
			return sprintf("the leader of group 1 is server %v, whose state machine hangs, although others work", h)
		}
	}
	return ""
}

// checkHungLeader makes the state machines of the leader and one follower hang. A third server must take over.
func (w *world) checkHungLeader(leader *replica, other *host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("the state machines of the leader, server %v, and of server %v execute nothing", leader.host, other)
	leader.host.hangApplyUntil(w.now + hangTimeouts*timeout)
	other.hangApplyUntil(w.now + hangTimeouts*timeout)
	w.probeGroup(0, CallAppend) // This call is answered only after the hang has ended.
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return w.missingWorkingLeader(leader.host, other) })
	if w.failure != nil {
		return
	}
	calls := []*op{w.probeGroup(0, CallAppend)}
	w.waitFor(reactionTimeouts*timeout, checkLeaderExecutes, func() string { return describeUnanswered(calls) })
}

// checkEntryHungEverywhere makes all state machines hang on one entry. Leadership must not keep rotating, because a
// successor must have executed more than the leader that it replaces.
func (w *world) checkEntryHungEverywhere(leader *replica, others []*host) {
	timeout, term := w.plan.ElectionTimeoutMax, leader.seen.term
	w.traceBoth("no state machine executes anything")
	for _, h := range append(others, leader.host) {
		h.hangApplyUntil(w.now + hangTimeouts*timeout)
	}
	w.probeGroup(0, CallAppend)
	w.runUntil(w.now + (hangTimeouts-1)*timeout)
	if r := w.leaderOf(0); w.failure == nil && (r == nil || r.seen.term > term+2) {
		w.fail(checkNoElectionLoop, "group 1: there were elections again and again since term %d, while all state machines hang", term)
	}
}

// withheldTimeouts is how long a leader that is not sure waits for outcomes, and then for a seal (design/upgrades.md#permits).
const withheldTimeouts = 2 + 5

// checkHungFollowers makes the state machines of all followers hang, and then crashes the leader. One follower must
// still become leader, because it has the log.
func (w *world) checkHungFollowers(leader *replica, others []*host) {
	timeout := w.plan.ElectionTimeoutMax
	w.traceBoth("all state machines except the leader's hang, and then the leader crashes")
	for _, h := range others {
		h.hangApplyUntil(w.now + hangTimeouts*timeout)
	}
	call := w.probeGroup(0, CallAppend)
	missing := func() string { return describeUnanswered([]*op{call}) }
	for end := w.now + withheldTimeouts*timeout; w.failure == nil && w.now < end && missing() != ""; {
		w.runUntil(w.now + timeout)
		if !w.withholdsAnswers() {
			break
		}
	}
	w.waitFor((reactionTimeouts-1)*timeout, checkLeaderExecutes, missing)
	if w.failure != nil || leader != w.leaderOf(0) {
		return
	}
	leader.host.crash(hangTimeouts * timeout)
	w.waitFor(reactionTimeouts*timeout, checkLeaderDespiteLag, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return "group 1 has no leader, because no server has executed all committed entries"
		}
		return ""
	})
}

// hangMachines carries out FaultHungApply on one server, or on all servers if N is a multiple of 4.
func (w *world) hangMachines(f *Fault, h *host) {
	for _, other := range w.hosts {
		if other == h || f.N%4 == 0 {
			other.hangApplyUntil(w.now + f.For)
		}
	}
}

// addApplyHangs adds FaultHungApply faults to a third of all plans.
func (p *Plan) addApplyHangs(r *rand.Rand) {
	if r.IntN(3) != 0 {
		return
	}
	for range 1 + r.IntN(3) {
		p.addFault(p.randomFault(r, FaultHungApply))
	}
}

// countHangTrace counts the trace events that slow or hung state machines cause, for coverage.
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
