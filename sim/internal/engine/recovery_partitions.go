package engine

// The duration of the fault in checkSingleFault, and the time allowed for its effects afterwards, in election timeouts.
const (
	cutOffTimeouts = 5
	settleTimeouts = 2
)

// checkSingleFault injects one fault into the recovered cluster. No other fault interferes, so the expected outcome can
// be checked exactly.
func (w *world) checkSingleFault() {
	if w.failure != nil {
		return
	}
	voters, intact := w.oracle.groups[0].committedMembership().Membership.Voters, 0
	for _, v := range voters {
		if w.hostOf(v).hasIntactStore() {
			intact++
		}
	}
	if intact <= len(voters)/2+1 {
		return // Skip this scenario, because one more failed voter would cost the group its majority.
	}
	switch w.plan.Seed % 3 {
	case 0:
		w.checkCutOffFollower()
	case 1:
		w.checkLeaderThatCannotReceive()
	default:
		w.checkRemovedServersRestart()
	}
}

// checkCutOffFollower temporarily drops all messages from the leader to one follower. The follower keeps requesting
// votes, but the other servers still follow the leader, so the leader must keep its leadership.
func (w *world) checkCutOffFollower() {
	o, leader := w.oracle.groups[0], w.leaderOf(0)
	term := leader.seen.term
	cutOff := leader.host.number%len(w.hosts) + 1
	for w.hosts[cutOff-1].damage != nil || !w.hosts[cutOff-1].hasIntactStore() || !w.isMember(0, w.hosts[cutOff-1]) {
		cutOff = cutOff%len(w.hosts) + 1
	}
	if cutOff == leader.host.number {
		return
	}
	w.traceBoth("server %d does not receive messages of server %d any more", cutOff, leader.host.id)
	end := w.net.addCut(func(from, to int) bool { return from == leader.host.number && to == cutOff })
	w.runUntil(w.now + cutOffTimeouts*w.plan.ElectionTimeoutMax)
	end()
	w.runUntil(w.now + settleTimeouts*w.plan.ElectionTimeoutMax)
	if r := w.leaderOf(0); w.failure == nil && (r != leader || r.seen.term != term) {
		w.fail(checkLeaderStays, "group %d: server %d was leader of term %d and lost leadership, although only server %d did not receive its messages", o.group, leader.host.id, term, cutOff)
	}
}

// checkLeaderThatCannotReceive drops all messages to the leader, while its own messages still arrive. The leader must step
// down, because its heartbeats would otherwise prevent every election.
func (w *world) checkLeaderThatCannotReceive() {
	o, leader := w.oracle.groups[0], w.leaderOf(0)
	w.traceBoth("server %d does not receive messages any more", leader.host.id)
	end := w.net.addCut(func(_, to int) bool { return to == leader.host.number })
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkLeaderReplaced, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return sprintf("the leader of group %d is still server %d, which receives no messages", o.group, leader.host.id)
		}
		return ""
	})
	end()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}
