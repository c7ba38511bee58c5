package engine

import (
	"errors"
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// The rules of quiet groups (design/server.md#quiet-groups).
var (
	checkFollowerWakes = &check{110, "a quiet follower wakes within two election timeouts after its leader has ceased to be quiet", nil}
	checkLeaderWakes   = &check{111, "a quiet leader wakes if no majority follows it", nil}
	checkGoesQuiet     = &check{112, "an idle group goes quiet, even with a server down, unless a member needs heartbeats", nil}
	checkQuietTime     = &check{113, "cluster time advances while a group is quiet, and the next leader continues from it", nil}
	checkQuietStays    = &check{114, "a quiet leader stays leader when a follower restarts or loses contact with it", nil}
	checkQuietStatus   = &check{115, "a quiet leader reports which members are reachable", nil}
	checkQuietDisk     = &check{116, "a quiet leader whose server's disk hangs transfers leadership", nil}
	checkSlotsRotate   = &check{117, "a voter without a leader keeps campaigning, even if it must wait for a slot each time", nil}
)

// manyGroups is the largest number of groups in a run.
const manyGroups = 6

// chooseManyGroups raises the number of groups in some small clusters, so that they can run out of election slots. It
// must run before clients are added.
func (p *Plan) chooseManyGroups(r *rand.Rand) {
	if p.Groups == 3 && p.Servers <= 4 && r.IntN(2) == 0 {
		p.Groups = manyGroups
	}
}

// slots returns the number of groups that may campaign at a time on one server.
func (p *Plan) slots() int {
	if p.Groups == manyGroups || p.Seed/7%2 == 0 {
		return 2
	}
	return 256
}

// quietWatch is the oracle's record of a quiet replica.
type quietWatch struct {
	orphanedBeats int // consecutive beats of its server at which hasReasonToBeQuiet was false
}

// useLinks enables links and beats. It runs before the first turn of a process.
func (h *host) useLinks() {
	h.sendsBeats = false
	h.shared.UseLinks(h.world.plan.slots())
}

func (h *host) linksActive() bool { return h.shared.LinksActive() }

// serveLinks starts the beats once the links are active, and schedules a turn for each group that is due. It runs after
// a turn or a beat.
func (h *host) serveLinks() {
	if !h.sendsBeats && h.linksActive() {
		h.sendsBeats = true
		h.after(0, h.tickLinks)
	}
	for _, group := range h.shared.DueGroups() {
		h.replicas[group-1].scheduleTurn()
	}
}

func (h *host) tickLinks() {
	w := h.world
	var write uint64
	if h.writer.inFlight != nil {
		write = h.writer.batches
	}
	sends, next, err := h.shared.TickLinks(h.localTime(), write)
	if err != nil {
		w.fail(checkWellFormed, "server %v cannot encode a beat: %v", h, err)
	}
	for i := range sends {
		w.net.send(h, &sends[i])
	}
	if len(sends) > 0 {
		h.checkWakeUps()
	}
	h.serveLinks()
	h.after(h.timeUntil(next), h.tickLinks)
}

// receiveBeat reports whether m is a beat, and handles it if it is.
func (h *host) receiveBeat(m *raft.Message) bool {
	beat, err := h.shared.ReceiveBeat(h.localTime(), m)
	if err != nil && h.world.counts.faults[FaultMisroute] == 0 {
		h.world.fail(checkWellFormed, "server %v drops a beat of server %d: %v", h, m.From, err)
	}
	if beat {
		for _, r := range h.replicas {
			r.recordBeat(m)
		}
		h.serveLinks()
	}
	return beat
}

// recordBeat updates the time of a quiet replica's last contact with the sender of a beat. It adds no new contact.
func (r *replica) recordBeat(m *raft.Message) {
	from := r.host.world.hostOf(senderOf(m))
	for k := range r.contacts {
		if c := &r.contacts[k]; r.seen.quiet && from == c.host && c.program == from.programByRun[m.FromRun] {
			c.lastAt = r.host.localTime()
		}
	}
	r.recordRunContact(from, m)
}

// checkWakeUps checks that no replica stays quiet for long when it should wake up. It measures in this server's beats
// instead of time, so the check is valid during pauses, clock faults and network faults.
func (h *host) checkWakeUps() {
	w, p := h.world, h.world.plan
	// Allow two election timeouts: a beat sent before the wake-up is accepted for less than one timeout, and then keeps the
	// link up for a second timeout.
	timeoutMin, timeoutMax := p.longestTimeouts()
	limit := int(2*timeoutMin/p.HeartbeatInterval) + 3
	for _, r := range h.replicas {
		// On a sick link, a single beat takes longer than the limit.
		if !r.seen.quiet || r.seen.stopped || r.hasReasonToBeQuiet() || w.net.sick.delay > 0 {
			r.quiet.orphanedBeats = 0
			continue
		}
		r.quiet.orphanedBeats++
		// Allow a leader more beats: it must also wait for a slot, and for the links of the followers' servers to fail.
		leaderLimit := 2*limit + p.Groups*int(timeoutMax/p.HeartbeatInterval)
		switch beats := r.quiet.orphanedBeats; {
		case r.seen.role != raft.RoleLeader && beats > limit:
			w.fail(checkFollowerWakes, "server %v group %d is still quiet, but for %d beats server %d has not been a quiet leader of term %d",
				h, r.group, beats, r.seen.leader, r.seen.term)
		case r.seen.role == raft.RoleLeader && beats > leaderLimit:
			w.fail(checkLeaderWakes, "server %v group %d is still a quiet leader of term %d, but for %d beats no majority has followed it",
				h, r.group, r.seen.term, beats)
		}
	}
}

// hasReasonToBeQuiet reports whether a follower has a quiet leader, or a leader has a majority of followers.
func (r *replica) hasReasonToBeQuiet() bool {
	w := r.host.world
	inTerm := func(h *host) *replica {
		if h == nil || !h.up || h != r.host && w.net.isCut(h.number, r.host.number) {
			return nil
		}
		if other := h.replicas[r.group-1]; !other.seen.stopped && other.seen.term == r.seen.term {
			return other
		}
		return nil
	}
	if r.seen.role == raft.RoleLeader {
		return hasQuorum(r.seen.membership, func(v raft.Member) bool {
			other := inTerm(w.hostOf(v))
			return other != nil && other.seen.leader == r.host.id
		})
	}
	number, elected := r.oracle.leaders[r.seen.term]
	if !elected {
		return false
	}
	leader := inTerm(w.hosts[number-1])
	return leader != nil && leader.seen.role == raft.RoleLeader && leader.seen.quiet
}

func senderOf(m *raft.Message) raft.Member { return raft.Member{ID: m.From, Store: m.FromStore} }

// observeQuiet records, after each turn, whether the replica has gone quiet or woken up.
func (r *replica) observeQuiet(st *replicaState) {
	w := r.host.world
	if st.quiet == r.seen.quiet {
		return
	}
	r.quiet.orphanedBeats = 0
	w.traceFull("server %v group %d: quiet %t", r.host, r.group, st.quiet)
	if !st.quiet {
		return
	}
	w.countSituation(sawQuiet)
}

// quietTimeouts is how long a group may take to go quiet, in election timeouts. Clients keep waking it meanwhile.
const quietTimeouts = 20

// sessionsKeepAwake reports whether idle clients may renew their sessions so often that the group has no time to go
// quiet. Each renews three times in a session's lifetime, and a group needs three heartbeat intervals.
func (p *Plan) sessionsKeepAwake(group raft.GroupID) bool {
	renewals := 0
	for _, c := range p.Clients {
		if c.Group == group && !c.Sessionless {
			renewals += 3
		}
	}
	return time.Duration(renewals)*3*p.HeartbeatInterval > time.Duration(p.Limits.SessionExpiryNanos)
}

// checkQuietGroups lets the last group go quiet again and again, and each time injects one fault whose outcome can be
// checked exactly.
func (w *world) checkQuietGroups() {
	g := w.plan.Groups - 1
	if w.failure != nil || g == 0 || w.plan.sessionsKeepAwake(raft.GroupID(g+1)) {
		return
	}
	for _, h := range w.hosts {
		if w.isMember(g, h) && (!h.up || !h.hasIntactStore() || h.snapshotCorrupted) {
			return
		}
	}
	voters := w.oracle.groups[g].committedMembership().Membership.Voters
	for k, inject := range []func(leader *replica, follower *host){
		w.checkQuietLeaderStops, w.checkQuietLeaderDiskHangs, w.checkQuietLeaderCrashes, w.checkQuietFollowerRestarts,
		w.checkQuietFollowerIsCutOff,
	} {
		// Run only one of the last three scenarios, because other faults cause similar situations.
		if k >= 2 && uint64(k-2) != w.plan.Seed/2%3 {
			continue
		}
		w.waitForPreferredLeaders()
		w.waitForQuiet(g)
		if w.failure != nil || len(voters) < 3 {
			return
		}
		leader, follower := w.leaderOf(g), w.hostOf(voters[0])
		if follower == leader.host {
			follower = w.hostOf(voters[1])
		}
		inject(leader, follower)
		w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	}
	if w.failure == nil && w.plan.Seed%2 == 0 {
		w.checkIsolatedVoterCampaigns(w.hostOf(voters[0]).replicas[g])
	} else if w.failure == nil {
		w.checkQuietLeaderWakesMuted(g)
	}
	w.waitForPreferredLeaders()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

func (w *world) checkQuietLeaderCrashes(leader *replica, _ *host) {
	w.checkQuietLeaderFails(leader, func() { leader.host.crash(time.Hour) })
}

// checkQuietLeaderStops stops the leader's replica but not its server, and drops the first beat that reports the stop.
func (w *world) checkQuietLeaderStops(leader *replica, _ *host) {
	w.checkQuietLeaderFails(leader, func() {
		leader.host.restartPending = true // Do not restart the process yet, so that its beats continue.
		w.after(w.plan.HeartbeatInterval, w.net.addCut(func(from, _ int) bool { return from == leader.host.number }))
		leader.inputs.Stop(errStopped)
		leader.scheduleTurn()
	})
}

// waitForQuiet waits until a group is quiet on all members that are up.
func (w *world) waitForQuiet(g int) {
	w.waitFor(quietTimeouts*w.plan.ElectionTimeoutMax, checkGoesQuiet, func() string {
		for _, h := range w.hosts {
			if h.up && w.isMember(g, h) && (!h.replicas[g].seen.quiet || w.leaderOf(g) == nil) {
				return sprintf("group %d is not quiet on server %v", g+1, h)
			}
		}
		return ""
	})
}

// checkQuietLeaderFails leaves a quiet group idle, and then calls fail to stop its leader. A new leader must be elected,
// and its cluster time must include the idle period.
func (w *world) checkQuietLeaderFails(leader *replica, fail func()) {
	g, timeout := int(leader.group-1), w.plan.ElectionTimeoutMax
	began, term, clusterTime := w.now, leader.seen.term, leader.seen.time
	w.runUntil(w.now + cutOffTimeouts*timeout)
	if w.failure != nil || w.leaderOf(g) != leader || leader.seen.term != term {
		return
	}
	w.traceBoth("server %v, the quiet leader of group %d, fails", leader.host, leader.group)
	least := clusterTime + int64(w.now-began-timeout)
	fail()
	w.waitForSuccessor(leader)
	if r := w.leaderOf(g); w.failure == nil && r.seen.time < least {
		w.fail(checkQuietTime, "group %d: the new leader's cluster time is %v too early", r.group, time.Duration(least-r.seen.time))
	}
	leader.host.crash(time.Hour)
	leader.host.start()
}

// checkQuietFollowerRestarts stops a follower's server for a while.
func (w *world) checkQuietFollowerRestarts(leader *replica, follower *host) {
	g, term, timeout := int(leader.group-1), leader.seen.term, w.plan.ElectionTimeoutMax
	follower.crash(time.Hour)
	w.runUntil(w.now + settleTimeouts*timeout)
	w.probeGroup(g, CallAppend)
	w.runUntil(w.now + timeout)
	w.waitForQuiet(g)
	w.runUntil(w.now + settleTimeouts*timeout)
	leader.scheduleTurn()
	w.runUntil(w.now + w.plan.StepMax)
	for _, p := range leader.core.Status().Progress {
		h := w.hostOf(raft.Member{ID: p.ID, Store: p.Store})
		if (p.Silent >= timeout) != (h == follower) {
			w.fail(checkQuietStatus, "group %d: only server %v is down, but server %v has been silent for %v", leader.group, follower, h, p.Silent)
		}
	}
	if plan := leader.planRemovalOf(follower); w.failure == nil && plan != "" {
		w.fail(checkQuietStatus, "group %d: the leader refuses to remove server %v, which is down: %s", leader.group, follower, plan)
	}
	follower.start()
	w.waitForQuiet(g)
	w.checkSameLeader(leader, term)
}

// planResult is the Completion for the dry run of a membership change.
type planResult struct{ unsafe string }

// Complete implements server.Completion.
func (p *planResult) Complete(result []byte, err error) {
	if err != nil {
		return // Ignore the error: other checks detect a missing leader or answer.
	}
	if plan, err := server.ParsePlan(result); err != nil {
		p.unsafe = err.Error()
	} else if errors.Is(plan.Refused, server.ErrChangeUnsafe) {
		p.unsafe = plan.Refused.Error()
	}
}

// planRemovalOf asks the leader for a dry run of removing h. It returns the reason if the removal is refused as unsafe,
// and otherwise "".
func (r *replica) planRemovalOf(h *host) string {
	var plan planResult
	r.inputs.PlanMembership(raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: h.id}}}}, &plan)
	r.scheduleTurn()
	h.world.runUntil(h.world.now + h.world.plan.StepMax)
	return plan.unsafe
}

// checkQuietFollowerIsCutOff drops all messages from the leader to one follower. That follower's requests for votes
// wake the others.
func (w *world) checkQuietFollowerIsCutOff(leader *replica, follower *host) {
	term := leader.seen.term
	end := w.net.addCut(func(from, to int) bool { return from == leader.host.number && to == follower.number })
	w.runUntil(w.now + cutOffTimeouts*w.plan.ElectionTimeoutMax)
	end()
	w.waitForQuiet(int(leader.group - 1))
	w.checkSameLeader(leader, term)
}

// checkQuietLeaderWakesMuted wakes a leader whose Raft messages are lost, while the beats of its server arrive. Only those
// can wake the followers, which must then replace it.
func (w *world) checkQuietLeaderWakesMuted(g int) {
	w.waitForPreferredLeaders()
	w.waitForQuiet(g)
	if w.failure != nil {
		return
	}
	leader := w.leaderOf(g)
	w.traceBoth("server %v, the quiet leader of group %d, wakes and is muted", leader.host, leader.group)
	w.net.muted = leader
	w.probeGroup(g, CallAppend)
	w.waitForSuccessor(leader)
	w.net.muted = nil
	w.runUntil(w.now + settleTimeouts*w.plan.ElectionTimeoutMax)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

func (w *world) waitForSuccessor(leader *replica) {
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkLeaderElected, func() string {
		if r := w.leaderOf(int(leader.group - 1)); r == nil || r == leader {
			return sprintf("group %d has no new leader", leader.group)
		}
		return ""
	})
}

// checkIsolatedVoterCampaigns isolates r's server. Its groups cannot reach a quorum, so they take turns with the few slots
// for such groups. No message causes a turn, so r depends on being scheduled when it gets a slot.
func (w *world) checkIsolatedVoterCampaigns(r *replica) {
	h := r.host
	w.traceBoth("server %v is isolated", h)
	end := w.net.addCut(func(from, to int) bool { return from == h.number || to == h.number })
	// Each group may hold a slot for one timeout. Before its first campaign, r may also have to wake and to step down.
	round := w.plan.Groups + 2
	for _, timeouts := range []int{leaderWaitTimeouts + 2*round, round, round} {
		sent := r.preVotesSent
		w.waitFor(time.Duration(timeouts)*w.plan.ElectionTimeoutMax, checkSlotsRotate, func() string {
			if r.preVotesSent == sent {
				return sprintf("server %v is isolated, but does not campaign in group %d", h, r.group)
			}
			return ""
		})
	}
	end()
	w.runUntil(w.now + settleTimeouts*w.plan.ElectionTimeoutMax)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

func (w *world) checkSameLeader(leader *replica, term raft.Term) {
	if w.failure == nil && (w.leaderOf(int(leader.group-1)) != leader || leader.seen.term != term) {
		w.fail(checkQuietStays, "group %d: term %d of server %v has ended", leader.group, term, leader.host)
	}
}

// checkQuietLeaderDiskHangs makes a log write of the first group hang on the leader's server. The quiet leader, which
// belongs to another group, must then give up leadership.
func (w *world) checkQuietLeaderDiskHangs(leader *replica, _ *host) {
	h, timeout := leader.host, w.plan.ElectionTimeoutMax
	if !w.isMember(0, h) || w.leaderOf(0) == nil {
		return
	}
	w.traceBoth("the disk of server %v hangs", h)
	end := w.now + leaderWaitTimeouts*timeout
	h.saveHungUntil = end
	w.probeGroup(0, CallAppend)
	w.waitFor(reactionTimeouts*timeout, checkQuietDisk, func() string {
		if leader.seen.role == raft.RoleLeader {
			return sprintf("server %v still leads group %d", h, leader.group)
		}
		return ""
	})
	w.runUntil(end + timeout)
}
