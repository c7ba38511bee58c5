package engine

import (
	"slices"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Timeouts of the recovery phase. They are long because a client may first have to notice a dead connection, and because
// a leader takes a snapshot at most once a minute for a follower that cannot restore its own snapshot, or that has
// missed one taken on demand.
const (
	baseAnswerTimeout       = 20 * time.Second
	pendingCallTimeout      = 5 * time.Second
	convergenceTimeout      = 30 * time.Second
	snapshotRecoveryTimeout = 90 * time.Second
	leaderWaitTimeouts      = 10
	probeWaitTimeouts       = 3
)

// runRecoveryPhase runs the second phase. It ends all faults, and checks that the cluster recovers.
func (w *world) runRecoveryPhase() {
	w.traceBoth("CALM: nothing fails from here on")
	w.traceUser("the simulator itself now sends commands and queries, to check that all servers converge")
	w.faultsEnded = true
	w.net.endFaults()
	w.replaceUnfitPrograms()
	for _, h := range w.hosts {
		h.endFaults()
		if w.failure != nil {
			return
		}
	}
	if !w.hasIntactMajority() {
		if !w.faultsDamagedMajority() {
			w.fail(checkAvailability, "a group has lost a majority of its stores, although the injected faults damaged only a minority")
		}
		w.checkStoppedCluster()
		return
	}
	timeout := w.plan.ElectionTimeoutMax
	electedWithin := leaderWaitTimeouts * timeout
	if w.plan.hasWitnesses() { // A witness may first have to pass on a snapshot, whose last chunk request was lost.
		electedWithin += chunkTimeout + convergenceTimeout
	}
	w.waitFor(electedWithin, checkLeaderElected, w.missingLeader)
	if len(w.plan.Orders) > 0 {
		w.runUntil(w.now + timeout) // Let the admin requests that are already queued start.
	}
	within := convergenceTimeout
	for _, h := range w.hosts {
		if h.snapshotCorrupted || h.mayDelayNextSnapshot() {
			within = snapshotRecoveryTimeout
		}
	}
	w.waitForRollbacks(within + 2*wire.UploadIdle)
	w.waitAfterFailedTrial(electedWithin)
	w.waitFor(within+w.plan.JoinTimeout, checkRepaired, w.pendingRepair)
	w.checkRepairsReplacedOwnStore()
	w.waitFor(within+w.plan.JoinTimeout, checkChangeCompletes, w.pendingChange)
	// A leader delays the transfer by a multiple of the election timeout in force.
	raised := w.plan.longestTimeout() - timeout
	w.waitFor(within+priorityDelayTimeoutsMax*raised, checkPriority, w.wrongLeaderPriority)
	if w.failure != nil {
		return
	}
	probes := w.probeAllGroups()
	w.waitForProbes(probes)
	w.finishWaiters()
	w.waitFor(w.answerTimeout()+w.fullCacheAllowance(), checkAnswered, func() string { return describeUnanswered(w.oracle.ops) })
	w.waitFor(within, checkConverges, w.convergenceCondition())
	w.waitFor(within, checkRemovalKnown, w.wrongRemovalStatus)
	w.waitForRises()
	switch {
	case w.plan.environment != nil:
		w.countSituation(sawSlowRecovery)
	case w.plan.hasWitnesses():
		w.runWitnessScenarios(within)
	default:
		w.runCalmScenarios(within)
	}
	// Stop injecting racing commands, and let the last one reach the log. The final states can be compared only if no write
	// is in progress.
	w.racesEnded = true
	w.runUntil(w.now + timeout)
	// Wait again, because messages that arrived out of order are resent only after a few heartbeats.
	w.waitFor(within, checkConverges, w.convergenceCondition())
	w.checkFinalState()
}

// waitAfterFailedTrial waits for leaders again if a trial restore has just stopped its server, which may lead another group.
func (w *world) waitAfterFailedTrial(electedWithin time.Duration) {
	if slices.ContainsFunc(w.rollbacks, (*rollback).hasStoppedItsServer) {
		w.runUntil(w.now + restartDelayMax)
		w.waitFor(electedWithin, checkLeaderElected, w.missingLeader)
	}
}

// runCalmScenarios checks a recovered cluster while it is idle, and under single faults whose outcome is known. The
// deadlines assume fast links and disks.
func (w *world) runCalmScenarios(within time.Duration) {
	w.waitForDelayedSteps(within)
	w.checkIdlePeriod(6 * w.plan.ElectionTimeoutMax)
	w.checkSnapshotsAndMembership()
	w.checkQuietGroups()
	w.checkCalmUpgrade()
	w.checkCalmRollback()
	w.checkSingleFault()
	w.checkSickLink()
	w.checkWaiterOnMutedFollower()
	w.checkHungMachines()
	w.checkFullDisks()
	w.checkTimerAcrossRestarts()
	w.checkSnapshotsOnDemand()
	w.waitFor(within, checkConverges, w.convergenceCondition())
	w.checkLogBudgets()
	w.checkLateRepair()
	w.checkUnfitServerIsRefused()
	w.checkDefectIsFound()
}

// endFaults ends all faults of a server, and starts the server unless its store is damaged.
func (h *host) endFaults() {
	h.diskSlowdown, h.applySlowdown, h.crashCountdown, h.diskHungUntil, h.saveHungUntil, h.truncationHang, h.startError = 0, 0, 0, 0, 0, 0, 0
	h.applyHungUntil = 0
	h.setClockRate(1)
	h.store.clearFaults()
	if h.logCorrupted && h.damage == nil {
		h.damage = errBitRot // Report the corruption now, because the server would detect it sooner or later.
	}
	if h.up && (h.restartPending || h.damage != nil || h.store.disk.strayWrites > 0 || h.store.hasFailedWrite()) {
		h.crash(time.Hour)
	}
	h.start()
}

// probeTimeout returns the time allowed for new commands: three election timeouts, or more if slow steps may still be
// running.
func (w *world) probeTimeout() time.Duration {
	if w.counts.faults[FaultSlowApply]+w.counts.faults[FaultSlowDisk]+w.counts.faults[FaultHungApply] > 0 {
		return leaderWaitTimeouts * w.plan.ElectionTimeoutMax
	}
	return probeWaitTimeouts * w.plan.ElectionTimeoutMax
}

// hasIntactStore reports whether a server still has its original store, with no damage and no lost entries.
func (h *host) hasIntactStore() bool {
	for _, o := range h.world.oracle.groups {
		if !h.hasIntactLog(o) {
			return false
		}
	}
	return true
}

// hasIntactLog is like hasIntactStore, but considers only one group.
func (h *host) hasIntactLog(o *groupOracle) bool {
	return h.damage == nil && h.formatCount == 1 && !o.logs[h.number-1].requested.hard.Lost
}

// hasIntactMajority reports whether every group has a majority of intact stores, not all of which belong to witnesses.
func (w *world) hasIntactMajority() bool {
	isIntact := func(h *host) bool { return h.hasIntactStore() && (!w.plan.Lossy || !h.snapshotCorrupted) }
	for _, o := range w.oracle.groups {
		for _, m := range o.liveMemberships() {
			if !hasQuorum(m, func(v raft.Member) bool { return isIntact(w.hostOf(v)) }) || !w.hasFullVoter(m.Voters, isIntact) {
				return false
			}
		}
	}
	return true
}

// faultsDamagedMajority reports whether the injected faults explain the loss of a majority. That can happen in a lossy
// run, or if intact voters were removed after the damage.
func (w *world) faultsDamagedMajority() bool {
	for _, o := range w.oracle.groups {
		for _, m := range o.liveMemberships() {
			for _, half := range voterSets(m) {
				if w.hasTooMuchDamage(half, nil) {
					return true
				}
			}
		}
	}
	return false
}

// waitFor runs the simulation until missing returns "". If that takes too long, the run fails check c with the text
// that missing returns.
func (w *world) waitFor(within time.Duration, c *check, missing func() string) {
	w.waitForSince(w.now, within, c, missing)
}

func (w *world) waitForSince(began, within time.Duration, c *check, missing func() string) {
	within += w.plan.recoveryAllowance()
	end := began + within
	for w.failure == nil {
		what := missing()
		if what == "" {
			return
		}
		if w.now >= end {
			since := "after the last fault"
			if w.load != nil {
				since = "later"
			}
			w.fail(c, "%v %s: %s", within, since, what)
			return
		}
		w.runUntil(w.now + 20*time.Millisecond)
	}
}

// missingLeader returns "" if every group has a leader that a majority follows. Otherwise it names a group that does not.
func (w *world) missingLeader() string {
	for g, o := range w.oracle.groups {
		if w.leaderOf(g) == nil {
			return sprintf("group %d has no leader", o.group)
		}
	}
	return ""
}

// pendingChange names a group whose membership or leadership is still changing, or returns "".
func (w *world) pendingChange() string {
	for g, o := range w.oracle.groups {
		r := w.leaderOf(g)
		switch {
		case r == nil:
			return sprintf("group %d has no leader", o.group)
		case r.seen.membership.Changing() || r.seen.membershipIndex > r.seen.commit:
			return sprintf("group %d has a membership change in progress, %s", o.group, describeMembership(r.seen.membership))
		case r.core.Status().Transferring:
			return sprintf("the leader of group %d, server %v, is transferring leadership", o.group, r.host)
		case !r.host.isAmong(r.seen.membership.Voters):
			return sprintf("the leader of group %d, server %v, is not a voter", o.group, r.host)
		}
	}
	return ""
}

// priorityDelayTimeoutsMax is the longest time for which a leader delays transferring leadership to a server with a
// higher priority, in election timeouts.
const priorityDelayTimeoutsMax = 5 << 4

// waitForPreferredLeaders waits until every group's leader has the highest priority. That can take long: scenarios move
// leadership back and forth, and a leader doubles its delay before a transfer each time leadership quickly returns to it.
func (w *world) waitForPreferredLeaders() {
	w.waitFor(convergenceTimeout+priorityDelayTimeoutsMax*w.plan.ElectionTimeoutMax, checkPriority, w.wrongLeaderPriority)
}

// wrongLeaderPriority names a group whose leader does not have the highest priority, or returns "".
func (w *world) wrongLeaderPriority() string {
	for g, o := range w.oracle.groups {
		r := w.leaderOf(g)
		if r == nil || r.core.Status().Transferring {
			return sprintf("the leader of group %d changes again and again", o.group)
		}
		for _, v := range r.seen.membership.Voters {
			if h := w.hostOf(v); h.hasIntactLog(o) && !h.witness && !h.isFarFromOthers() && w.plan.priority(h.number) > w.plan.priority(r.host.number) {
				return sprintf("the leader of group %d is server %v, but server %v has a higher priority", o.group, r.host, h)
			}
		}
	}
	return ""
}

// leaderOf returns the leader that a majority of group g follows, or nil. A witness does not count.
func (w *world) leaderOf(g int) *replica {
	for _, h := range w.hosts {
		if !h.up || h.witness {
			continue
		}
		r := h.replicas[g]
		if r.seen.role != raft.RoleLeader || r.seen.stopped {
			continue
		}
		if hasQuorum(r.seen.membership, func(v raft.Member) bool {
			other := w.hostOf(v)
			return other.up && other.replicas[g].seen.leader == h.id && other.replicas[g].seen.term == r.seen.term
		}) {
			return r
		}
	}
	return nil
}

// answerTimeout returns the time allowed for the remaining calls. Membership changes need more: a client that reads
// from any server tries random servers in turn, and each removed server makes it wait two election timeouts.
func (w *world) answerTimeout() time.Duration {
	if len(w.plan.Orders) == 0 {
		return baseAnswerTimeout
	}
	return baseAnswerTimeout + 60*w.plan.ElectionTimeoutMax
}

// fullCacheAllowance returns the time that slow links add if a few results fill a session's cache. A round of retries may then
// settle only one command (design/clients.md#full-caches).
func (w *world) fullCacheAllowance() (total time.Duration) {
	if w.plan.Limits.SessionResultBytes >= w.plan.Limits.ResultBytesMax {
		return 0
	}
	for _, k := range w.oracle.ops {
		if !k.ended {
			total += w.plan.longestTimeout() - w.plan.ElectionTimeoutMax
		}
	}
	return total
}

// probeCompletion is the Completion of a probe, which is a call that goes directly to a replica, without a client.
type probeCompletion struct{ op *op }

// Complete implements server.Completion.
func (p probeCompletion) Complete(result []byte, err error) { p.op.finish(result, err) }

// probeAllGroups sends one command and one read to the leader of every group.
func (w *world) probeAllGroups() (probes []*op) {
	for g := range w.oracle.groups {
		for _, kind := range [...]CallKind{CallAppend, CallRead} {
			probes = append(probes, w.probeGroup(g, kind))
		}
	}
	return probes
}

func (w *world) probeGroup(g int, kind CallKind) *op {
	r := w.leaderOf(g)
	k := w.newOp(kind, uint8(g), w.oracle.groups[g])
	if kind == CallRead {
		r.inputs.Query(append([]byte{k.key}, w.plan.user.probeInput(kind)...), raft.Consistency{}, true, probeCompletion{k})
	} else {
		r.inputs.Propose(core.Proposal{
			Group: r.group, Kind: raft.KindCommand,
			Command: append(command{commandKind(kind), k.number, k.key, 0}.encode(0), w.plan.user.probeInput(kind)...),
		}, probeCompletion{k})
	}
	r.scheduleTurn()
	return k
}

// proposeLocally proposes a command from within the leader's process. The caller gets the result unless the process
// ends first.
func (r *replica) proposeLocally() {
	if r.seen.role != raft.RoleLeader || r.seen.stopped {
		return
	}
	w := r.host.world
	k := w.newOp(CallAppend, uint8(len(w.oracle.ops)), r.oracle)
	body := append(command{commandKind(CallAppend), k.number, k.key, 0}.encode(0), w.plan.user.probeInput(CallAppend)...)
	if r.rejectsAsBusy(&wire.ClientRequest{Method: wire.MethodPropose, Body: body}) {
		k.finish(nil, server.ErrBusy)
		return
	}
	r.host.localCalls = append(r.host.localCalls, k)
	r.pendingWrites++
	r.inputs.Propose(core.Proposal{Group: r.group, Kind: raft.KindCommand, Command: body}, localCompletion{r, k})
	r.scheduleTurn()
}

// localCompletion is the Completion of a command from proposeLocally.
type localCompletion struct {
	replica *replica
	op      *op
}

// Complete implements server.Completion.
func (o localCompletion) Complete(result []byte, err error) {
	o.replica.pendingWrites--
	o.op.finish(result, err)
}

// isFetchingSnapshot reports whether any replica is fetching a snapshot.
func (w *world) isFetchingSnapshot() bool {
	for _, h := range w.hosts {
		for _, r := range h.replicas {
			if r.fetch != nil {
				return true
			}
		}
	}
	return false
}

func describeUnanswered(ops []*op) string {
	n, first := 0, (*op)(nil)
	for _, k := range ops {
		if !k.ended {
			n++
			if first == nil {
				first = k
			}
		}
	}
	if n == 0 {
		return ""
	}
	return sprintf("%d calls were not answered; the first one is %s %d of group %d", n, first.kind, first.number, first.group.group)
}

// checkFinalState checks that every member has answered its requests and has executed all acknowledged commands.
func (w *world) checkFinalState() {
	for g, o := range w.oracle.groups {
		for _, h := range w.hosts {
			if w.failure != nil || !h.hasIntactStore() || !w.isMember(g, h) {
				continue
			}
			if n := h.replicas[g].countOverdue(); n > 0 {
				w.fail(checkAnswered, "group %d: server %v has not answered %d calls", o.group, h, n)
			}
			if h.witness {
				continue
			}
			m := h.replicas[g].machine
			if m.count != uint64(len(o.changes)) {
				w.fail(checkWritesKept, "group %d: server %v has made %d changes, but the group has made %d", o.group, h, m.count, len(o.changes))
			}
			o.checkMachineState(m, "ends")
		}
	}
	for _, k := range w.oracle.ops {
		if k.ended && k.err == nil && !k.isReadOnly() && (k.changeNumber == 0 || k.changeNumber > uint64(len(k.group.changes))) {
			w.fail(checkWritesKept, "call %d was acknowledged, but its write is missing", k.number)
		}
	}
}

// countOverdue counts the requests that the replica has left unanswered for longer than pendingCallTimeout.
func (r *replica) countOverdue() (count int) {
	for k := range r.pendingCalls {
		if r.host.world.now-k.arrivedAt > pendingCallTimeout {
			count++
		}
	}
	return count
}

// convergenceCondition returns a condition for waitFor that describes how the members of a group still differ. A group is
// never completely idle, because clients keep their sessions alive. So the condition records the leader's last index
// once, and only requires each member to execute the log up to there.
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
		case h.witness && got.commit >= target:
		// Check the status too, whose index lags while a snapshot is waiting to be restored.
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
