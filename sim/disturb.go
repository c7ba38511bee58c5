package sim

// How long the end of the second phase disturbs a group, in election timeouts.
const (
	cutOffTimeouts = 5
	settleTimeouts = 2
)

// checkSingleFault is the end of the second phase: one thing goes wrong, alone, so that it can be said exactly what must come of it.
func (w *world) checkSingleFault() {
	if w.failure != nil {
		return
	}
	voters, sound := w.oracle.groups[0].committedMembership().Membership.Voters, 0
	for _, v := range voters {
		if w.hostOf(v).hasIntactStore() {
			sound++
		}
	}
	if sound <= len(voters)/2+1 {
		return // without one of them there is no majority
	}
	switch w.plan.Seed % 3 {
	case 0:
		w.checkCutOffFollower()
	case 1:
		w.checkLeaderWithoutInput()
	default:
		w.checkRemovedServersRestart()
	}
}

// checkCutOffFollower has one follower not hear its leader, and everybody else, and then again. It asks the others for their votes
// all the time; they follow a leader, so that one has to stay.
func (w *world) checkCutOffFollower() {
	o, leader := w.oracle.groups[0], w.leaderOf(0)
	term := leader.seen.term
	deaf := leader.h.number%len(w.hosts) + 1
	for w.hosts[deaf-1].damage != nil || !w.hosts[deaf-1].hasIntactStore() || !w.isMember(0, w.hosts[deaf-1]) {
		deaf = deaf%len(w.hosts) + 1
	}
	if deaf == leader.h.number {
		return
	}
	w.traceBoth("server %d does not receive messages of server %d any more", deaf, leader.h.id)
	end := w.net.addCut(func(from, to int) bool { return from == leader.h.number && to == deaf })
	w.runUntil(w.now + cutOffTimeouts*w.plan.ElectionTimeoutMax)
	end()
	w.runUntil(w.now + settleTimeouts*w.plan.ElectionTimeoutMax)
	if r := w.leaderOf(0); w.failure == nil && (r != leader || r.seen.term != term) {
		w.fail(checkLeaderStays, "group %d: server %d was leader of term %d and lost leadership, although only server %d did not receive its messages", o.group, leader.h.id, term, deaf)
	}
}

// checkLeaderWithoutInput has a leader hear nobody, while everybody hears it. It has to give up, or else nobody else could begin.
func (w *world) checkLeaderWithoutInput() {
	o, leader := w.oracle.groups[0], w.leaderOf(0)
	w.traceBoth("server %d does not receive messages any more", leader.h.id)
	end := w.net.addCut(func(_, to int) bool { return to == leader.h.number })
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkLeaderReplaced, func() string {
		if r := w.leaderOf(0); r == nil || r == leader {
			return sprintf("the leader of group %d is still server %d, which receives no messages", o.group, leader.h.id)
		}
		return ""
	})
	end()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}
