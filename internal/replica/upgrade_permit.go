package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// After an activation, the previous program can no longer run. So the leader activates nothing while a member has an obstacle
// (design/upgrades.md#permits).

// mayEndWayBack reports whether no member blocks an activation. If one is due, it pursues what the members lack.
func (u *upgrades) mayEndWayBack(now time.Duration, isDue bool, programs []memberProgram) bool {
	r, l := u.r, &u.leader
	if len(l.doubted) == 0 {
		l.doubtedAt, l.checkAt = now, 0
	}
	l.doubted, l.isNear = nil, false
	if isDue {
		l.doubted = permitBlockers(programs)
	}
	if len(l.doubted) == 0 {
		return true
	}
	// The leader asks again only while it is blocked, so these reports may date from the members' starts. An answer without new
	// ones would send the operator back to the previous program after a correct release.
	l.waitUntil = max(l.waitUntil, l.doubtedAt+u.responseTimeout())
	since := max(l.doubtedAt, l.checkedAt+r.group.HeartbeatInterval)
	needsCheck := func(p memberProgram) bool { return p.report.NeedsCheck && p.reportAt >= since }
	needsOperator := func(p memberProgram) bool { return p.report.Stopped && !p.report.NeedsCheck }
	wouldHelp := slices.ContainsFunc(programs, needsCheck) && !slices.ContainsFunc(programs, needsOperator)
	if wouldHelp && now >= max(l.checkAt, r.checks.beginAt()) && !r.checkLeader.hasOpenWork() {
		l.checkAt = now + max(r.timeoutMax(), min(now-l.doubtedAt, trialPauseMax)) // Each attempt makes every member hash its state.
		r.checks.askForCheckNow()
	}
	l.isNear = !hasLastingDoubt(programs) && now < l.doubtedAt+snapshotWaitMax
	isAboutToEnd := l.isNear && u.isCheckAboutToEnd(now, max(l.doubtedAt, r.checks.beginAt()))
	// An action is answered after the activations that follow from it. A request for the status must not wait as long.
	l.polling = isAboutToEnd || l.isNear && l.performed
	// After a start of all servers, the first commands may already need the new rules. During a rollout, commands continue.
	l.pausing = isAboutToEnd && !u.hasServed() && !u.hasFollowed
	return false
}

// permitBlockers returns the members that may still need the previous program. All must have reported.
func permitBlockers(programs []memberProgram) (blockers []wire.UpgradeBlocker) {
	for _, p := range programs {
		if p.report.blocksActivation() {
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: cmp.Or(p.report.Readiness.Obstacle, obstacleTexts[obstacleComparing])})
		}
	}
	return blockers
}

func hasLastingDoubt(programs []memberProgram) bool {
	return slices.ContainsFunc(programs, func(p memberProgram) bool { return p.report.Stopped })
}

// isActivationNear reports whether this leader is about to activate a release. After the last member wait of a rollout, callers
// expect the new commands to work.
func (u *upgrades) isActivationNear() bool {
	l := &u.leader
	return l.isNear && len(l.doubted) > 0 && u.r.now < l.doubtedAt+snapshotWaitMax
}

// isCheckAboutToEnd reports whether a state check that was first requested at began is within its usual duration.
func (u *upgrades) isCheckAboutToEnd(now, began time.Duration) bool {
	return now < began+u.r.checks.usualDuration() || len(u.r.hashes.running) > 0
}

// hasServed reports whether this leader has accepted a proposal.
func (u *upgrades) hasServed() bool { return u.r.inflight.end != 0 || u.hasAdmitted() }

// mayFinalizeTables reports whether the oldest request may finalize the group with a schema. Otherwise the request waits or has been
// refused. The log may have commands from before the program had tables.
func (u *upgrades) mayFinalizeTables(now time.Duration, schema []string, programs []memberProgram) bool {
	l := &u.leader
	if u.mayEndWayBack(now, u.r.applier.ActivatesTable(schema), programs) {
		return true
	}
	l.polling = l.isNear
	if !l.isNear {
		u.answerRequest(fmt.Errorf("%w: group %d cannot be finalized: %s", wire.ErrUpgrade, u.r.group.ID, describeBlockers(l.doubted)))
		l.doubted = nil
	}
	return false
}

// isTableDueBesideTimers reports whether the due rules activate a table that a timer could write to before their entry.
func (u *upgrades) isTableDueBesideTimers() bool {
	r, due := u.r, u.leader.due
	if due == nil || !r.seals.enabled {
		return false
	}
	_, hasTimers := r.group.StateMachine.(statemachine.Scheduled)
	return hasTimers && r.applier.ActivatesTable(due.Schema)
}

// awaitsTimers reports whether the due entry must wait until the leader has executed its log. Any entry may fire a timer,
// whose early write would be final if the activation followed it unseen.
func (u *upgrades) awaitsTimers() bool {
	return u.isTableDueBesideTimers() && u.r.applied+1 < u.r.node.Status().Next
}

// activateBeforeTimers appends such an entry before the Node can append its next clock entry. With frequent timers, the log
// would otherwise never be fully executed.
func (u *upgrades) activateBeforeTimers(now time.Duration) {
	if u.isTableDueBesideTimers() {
		u.plan(now)
		u.appendDueRules(now)
	}
}
