package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// This file checks that levels rise by themselves, and only when they may (design/upgrades.md#rises).

// runContact is what a replica has received from one process run of another server.
type runContact struct {
	host         *host
	lastAt       time.Duration // the local time of the latest message
	noticed      bool          // a notice has arrived, which may have been a report
	sinceHashing bool          // one has arrived after that run had hashed its state
}

func (r *replica) recordRunContact(from *host, m *raft.Message) {
	c := r.runContacts[m.FromRun]
	c.host, c.lastAt = from, r.host.localTime()
	if m.Type == raft.MessageNotice {
		c.noticed, c.sinceHashing = true, slices.Contains(r.oracle.hashedRuns, m.FromRun)
	}
	r.runContacts[m.FromRun] = c
	isFromLeader := m.Type == raft.MessageAppendRequest || m.Type == raft.MessageHeartbeatRequest
	r.hasFollowed = r.hasFollowed || isFromLeader && !m.FromWitness
}

func (o *groupOracle) noteHash(run raft.RunID) {
	if !slices.Contains(o.hashedRuns, run) {
		o.hashedRuns = append(o.hashedRuns, run)
	}
}

// checkHigherLevel checks a leader's new entry that raises the level, and reports whether it is an automatic rise.
func (o *groupOracle) checkHigherLevel(r *replica, st *replicaState, was, next wire.Rules) (isAutomatic bool) {
	fail := func(why string) {
		o.world.fail(checkRise, "server %v group %d goes from %+v to %+v, but %s", r.host, o.group, was, next, why)
	}
	if r.mayBeAskedFor(next.Level) {
		return false
	}
	isNew := !was.Finalized() && (len(o.changes) == 0 || raft.Index(o.changes[0].index) > r.seen.applied)
	limit := o.world.oracle.groups[0].activeRules().Level
	if isNew {
		limit = max(limit, 1)
	}
	alone := was
	alone.Level++
	if !was.Finalized() {
		alone.Schema = next.Schema // Level 1 begins with the first schema.
	}
	// The entry repeats the leader's stage, which a rollback or a change of the rules may have ended since the previous entry.
	if alone.Initial == wire.InitialLogged && next.Initial == wire.InitialAbsent {
		alone.Initial = wire.InitialAbsent
	}
	switch d := o.defect; {
	case o.group != raft.DefaultGroup && next.Level > limit:
		fail("group 1 does not have that level")
	case r.machine.program.keepsLevel && (next.Level > 1 || next.Version == 1): // Only version 1 can run at level 0.
		fail("its program keeps the level")
	case isNew:
	case !next.Equal(alone):
		fail("a rise is one level, and changes nothing else")
	case d != nil && d.index != 0 && !d.cured:
		fail(sprintf("the state of server %v differs", d.host))
	default:
		if h := r.unreadyMember(st, next); h != nil {
			fail(sprintf("server %v is silent, lacks the level, or has not been checked since its start", h))
		}
	}
	return !isNew
}

// mayBeAskedFor reports whether an open request of the operator explains an entry with the given level.
func (r *replica) mayBeAskedFor(level uint64) bool {
	open := &r.actionsOpen
	asksForLevel1 := open[server.UpgradeFinalize]+open[server.UpgradeFinalizeHeld]+open[server.UpgradeRelease] > 0
	return level == 1 && asksForLevel1 || level == 2 && open[server.UpgradeLevel2] > 0
}

// unreadyMember returns a member that cannot have told this leader recently that it is ready for next, or nil.
func (r *replica) unreadyMember(st *replicaState, next wire.Rules) *host {
	w, members := r.host.world, r.seen.membership.Members()
	needsCheck := len(slices.DeleteFunc(slices.Clone(members), func(m raft.Member) bool { return w.hostOf(m).beganAsWitness() })) > 1
	isReady := func(h *host, run raft.RunID, hasHashed bool) bool {
		p := h.programByRun[run]
		return h.beganAsWitness() || p.levelMax() >= next.Level && p.implements(next.Version) && (hasHashed || !needsCheck)
	}
	for _, m := range members {
		h := w.hostOf(m)
		ready := h == r.host && isReady(h, h.run, slices.Contains(r.oracle.hashedRuns, h.run))
		for run, c := range r.runContacts {
			isRecent := r.host.localTime()-c.lastAt <= w.plan.longestTimeout()
			ready = ready || c.host == h && c.noticed && isRecent && isReady(h, run, c.sinceHashing)
		}
		if !ready && h.isAmong(st.membership.Members()) { // The same turn may have removed the member.
			return h
		}
	}
	return nil
}

// checkHeldLevel checks a committed upgrade entry against the holds.
func (o *groupOracle) checkHeldLevel(i raft.Index, was, next wire.Rules, isAutomatic bool) {
	w, members := o.world, o.committedMembership().Membership
	keepsHold := func(m raft.Member) bool {
		h := w.hostOf(m)
		return h.isAmong(members.Members()) && h.hasIntactStore()
	}
	wasHeldAtZero := !was.Finalized() && slices.ContainsFunc(o.levelZeroHolders, keepsHold)
	switch {
	case isAutomatic && (was.Held || wasHeldAtZero):
		w.fail(checkHold, "group %d is held, but rises to level %d at entry %d", o.group, next.Level, i)
	case wasHeldAtZero && !next.Held && !o.actionsSent[server.UpgradeRelease]:
		w.fail(checkHold, "group %d is held at level 0, but gets %+v at entry %d", o.group, next, i)
	case isAutomatic:
		w.countSituation(sawRise)
		if slices.ContainsFunc(members.Members(), func(m raft.Member) bool { return w.hostOf(m).witness }) {
			w.countSituation(sawRiseWithWitness)
		}
		if len(members.Learners) > 0 {
			w.countSituation(sawRiseWithLearner)
		}
	}
}

// isHeld reports whether the operator holds a group. At level 0, a request without an answer may have left a hold.
func (w *world) isHeld(o *groupOracle) bool {
	if rules := o.activeRules(); rules.Finalized() || !o.actionsSent[server.UpgradeHold] {
		return rules.Held
	}
	return slices.ContainsFunc(o.committedMembership().Membership.Members(), func(m raft.Member) bool {
		h := w.hostOf(m)
		return h.up && h.replicas[o.group-1].core.Status().Upgrade.Held
	})
}

// releaseAll ends the holds of all groups whose members can run version 1 or the active one.
func (w *world) releaseAll() {
	for g, o := range w.oracle.groups {
		if o.activeRules().Finalized() || w.supportedLevel(o) > 0 {
			w.repeatAction(g, server.UpgradeRelease, func() bool { return !w.isHeld(o) })
		}
	}
}

// supportedLevel returns the highest level that all members of a group have. It is 0 unless they are healthy, and have the
// active version.
func (w *world) supportedLevel(o *groupOracle) uint64 {
	if !w.allMembersHealthy(int(o.group - 1)) {
		return 0
	}
	level := uint64(wire.LevelMax)
	for _, m := range w.fullMembers(o) {
		p := w.hostOf(m).program
		if !p.implements(o.activeRules().Version) {
			return 0
		}
		level = min(level, p.levelMax())
	}
	return level
}

// canAgree reports whether a group's members are healthy, and have one hash function.
func (w *world) canAgree(o *groupOracle) bool {
	members := w.fullMembers(o)
	return w.allMembersHealthy(int(o.group-1)) && !slices.ContainsFunc(members, func(m raft.Member) bool {
		p := w.hostOf(m).program
		return p != w.hostOf(members[0]).program && p.hasOwnHash()
	})
}

// dueLevel returns a level that a group must reach without an operator.
func (w *world) dueLevel(o *groupOracle) uint64 {
	mayRise := func(o *groupOracle) bool { return !w.isHeld(o) && w.canAgree(o) }
	keepsLevel := func(m raft.Member) bool { return w.hostOf(m).program.keepsLevel }
	if !mayRise(o) || slices.ContainsFunc(w.fullMembers(o), keepsLevel) {
		return 0
	}
	if o.group == raft.DefaultGroup {
		if slices.ContainsFunc(w.oracle.groups, func(other *groupOracle) bool { return !mayRise(other) }) {
			return 0
		}
		return w.supportedLevel(o)
	}
	leader := w.leaderOf(int(o.group - 1))
	if leader != nil && !w.isMember(0, leader.host) { // Its replica of group 1 learns of no rise.
		return 0
	}
	return min(w.supportedLevel(o), w.oracle.groups[0].activeRules().Level)
}

// firstCommandDelay returns how long a group's first leader after a start may keep commands waiting for a rise.
func (w *world) firstCommandDelay() time.Duration {
	const nearTimeouts = 5
	for g, o := range w.oracle.groups {
		if r := w.leaderOf(g); r != nil && !r.hasFollowed && o.activeRules().Level < r.machine.program.levelMax() {
			return nearTimeouts * w.plan.longestTimeout()
		}
	}
	return 0
}

// riseTimeout covers the leader's longest pause between two requests for a state check, which is a minute.
const riseTimeout = time.Minute + convergenceTimeout

// waitForRises waits until every group has its due level. The operator accepts a new hash function if the status advises that.
func (w *world) waitForRises() {
	began := w.now
	for try := 1; w.failure == nil; try++ {
		mustDismiss := false
		w.waitFor(riseTimeout, checkRises, func() string {
			missing, awaitsDismissal := w.missingRise()
			if mustDismiss = awaitsDismissal && try < adminTriesMax; mustDismiss {
				return ""
			}
			return missing
		})
		if !mustDismiss {
			break
		}
		w.dismissEverywhere()
	}
	if w.now > began {
		w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	}
}

// missingRise describes the first group that lacks its due level, or returns "". awaitsDismissal means that the cause is a
// program that has changed its hash function, which the product cannot tell from a faulty one.
func (w *world) missingRise() (text string, awaitsDismissal bool) {
	for g, o := range w.oracle.groups {
		level := o.activeRules().Level
		if level >= wire.LevelMax || level >= w.dueLevel(o) {
			continue
		}
		var blockers []server.UpgradeBlocker
		if r := w.leaderOf(g); r != nil {
			blockers = r.core.LevelBlockers()
			namesHashFunction := func(b server.UpgradeBlocker) bool { return strings.Contains(b.Reason, "hash function has changed") }
			awaitsDismissal = r.machine.program.hasOwnHash() && slices.ContainsFunc(blockers, namesHashFunction)
		}
		return sprintf("group %d stays at level %d, although level %d is due; it waits for %v", o.group, level, w.dueLevel(o), blockers), awaitsDismissal
	}
	return "", false
}

// dismissEverywhere does what `oarlock verify --dismiss` does, and lets the members report the outcome.
func (w *world) dismissEverywhere() {
	for g := range w.oracle.groups {
		if leader := w.leaderOf(g); leader != nil {
			w.traceBoth("DISMISS at server %v: group %d", leader.host, g+1)
			_ = w.awaitRequest(leader, checkRises, func(done server.Completion) { leader.inputs.Check(server.CheckDismiss, done) }) // The caller tries again.
		}
	}
	w.runUntil(w.now + leaderWaitTimeouts*w.plan.ElectionTimeoutMax)
}

// checkRiseWaitsForAgreement makes a follower of the first group differ, and ends the hold. The level must stay until that
// replica's state is replaced.
func (w *world) checkRiseWaitsForAgreement() {
	o := w.oracle.groups[0]
	isRiseHeld := func() bool { return o.activeRules().Held && o.activeRules().Level < w.supportedLevel(o) }
	if w.failure != nil || w.userOracle != nil || !isRiseHeld() {
		return
	}
	w.endHashPauses()
	followers := w.followersOfOneProgram()
	if len(followers) < 2 {
		return
	}
	d := &defect{kind: server.DifferenceState, host: followers[0], quarantines: true}
	o.defect = d
	w.triggerDefect(d)
	w.releaseAll()
	w.runUntil(w.now + leaderWaitTimeouts*w.plan.ElectionTimeoutMax)
	w.checkCure(d)
	w.countSituation(sawRiseAfterCure)
	o.defect = nil
}
