package sim

import "github.com/oarlock/oarlock/raft"

// convergenceCondition returns a condition for waitFor that describes how the members of a group still differ. A group
// is never completely idle, because clients keep their sessions alive. The members therefore count as converged once
// each has executed the log that the leader had when the condition first saw it.
func (w *world) convergenceCondition() func() string {
	targets := make([]raft.Index, len(w.oracle.groups))
	return func() string {
		for g := range targets {
			leader := w.leaderOf(g)
			if leader == nil {
				return sprintf("group %d has no leader", w.oracle.groups[g].group)
			}
			want := leader.currentState()
			if targets[g] == 0 {
				targets[g] = want.next - 1
			}
			if what := w.laggingMember(g, leader, &want, targets[g]); what != "" {
				return sprintf("group %d: %s", w.oracle.groups[g].group, what)
			}
		}
		return ""
	}
}

// laggingMember names a member of group g that has not executed the log up to target, or that differs from the leader.
// It returns "" if there is none.
func (w *world) laggingMember(g int, leader *replica, want *replicaState, target raft.Index) string {
	if want.membership.Changing() {
		return "a membership change is in progress: " + describeMembership(want.membership)
	}
	for _, m := range want.membership.Members() {
		h := w.hostOf(m)
		if !h.hasIntactStore() {
			continue
		}
		if !h.up {
			return sprintf("server %v is down", h)
		}
		r := h.replicas[g]
		got := r.currentState()
		switch {
		case !got.membership.Equal(want.membership):
			return sprintf("server %v uses the membership %s, but the leader uses %s", h, describeMembership(got.membership), describeMembership(want.membership))
		// The second index lags behind the first while a snapshot is waiting to be restored.
		case got.applied < target, r.core.Status().Applied < target:
			return sprintf("server %v has log entries up to %d, committed %d, applied %d, but the leader has entries up to %d, committed %d",
				h, got.next-1, got.commit, got.applied, want.next-1, want.commit)
		case got.applied == want.applied && r.machine.hash() != leader.machine.hash():
			return sprintf("server %v has the state %016x, but the leader has %016x", h, r.machine.hash(), leader.machine.hash())
		case leader.machine.due != 0 && want.time > leader.machine.due+timerLatenessMaxNanos:
			return sprintf("a timer was due at %d, but was not executed, and cluster time is %d", leader.machine.due, want.time)
		case got.needsSnapshot:
			return sprintf("server %v still needs the leader's snapshot", h)
		}
	}
	return ""
}
