package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// levelRise is a leader's attempt to raise its group by one level, which every member supports. It asks the members until
// all are ready (design/upgrades.md#rises).
type levelRise struct {
	level   uint64
	runs    []raft.RunID // the process runs of the members; a restart begins a new attempt
	began   time.Duration
	askAt   time.Duration // when to ask the members for their reports again
	checkAt time.Duration // the earliest time for the next state check
	checked time.Duration // when the latest state check has ended
	trial   trialFailure

	isTrying, hasPassedTrial bool
}

// riseAskPauseMax limits the time between two rounds of requests, in a server with few groups.
const riseAskPauseMax = 5 * time.Second

// planRise schedules the entry that raises the level, if the group is ready for it. It reports whether an activation must wait,
// because the rise needs only time.
func (u *upgrades) planRise(now time.Duration, active wire.Rules, programs []memberProgram) (goesFirst bool) {
	r, l := u.r, &u.leader
	if u.keepsLevel() || !u.hasHigherLevel() || len(u.supportBlockers()) > 0 {
		l.rise = nil
		return false
	}
	next := active
	if !active.Finalized() {
		next, _ = firstRules(programs, false) // Every member implements version 1, or it would be a blocker.
	}
	next.Level = active.Level + 1
	rise := u.continueRise(now, next.Level, programs)
	allowed := r.shared.levelLimit.allows(r.group.ID, next.Level)
	isReady := allowed && len(u.readinessBlockers(programs)) == 0
	u.pursueRise(now, programs, isReady)
	needsTrial := u.reloadsAtRise() && !rise.hasPassedTrial
	if isReady && needsTrial && now >= rise.trial.retryAt && r.snapshots.isIdle() {
		u.startRiseTrial(now)
	}
	switch {
	case !allowed:
	case isReady && !needsTrial && u.hasFreshReports(now):
		l.due = &next
	case u.isRiseNear(now, programs):
		// After a start of all servers, the first commands get the new rules. During a rollout, commands continue,
		// also after a change of leader.
		l.polling, l.pausing = true, !u.hasServed() && !u.hasFollowed
	}
	return l.isBusy() || rise.isTrying
}

// continueRise returns the current attempt, or begins a new one.
func (u *upgrades) continueRise(now time.Duration, level uint64, programs []memberProgram) *levelRise {
	l, runs := &u.leader, runsOf(programs)
	if l.rise == nil || l.rise.level != level || !slices.Equal(l.rise.runs, runs) {
		checkAt := u.r.checks.nextTime(max(now, u.r.checks.beginAt()))
		l.rise = &levelRise{level: level, runs: runs, began: now, askAt: now, checkAt: checkAt}
	}
	return l.rise
}

func runsOf(programs []memberProgram) (runs []raft.RunID) {
	for _, p := range programs {
		runs = append(runs, p.run)
	}
	return runs
}

// pursueRise asks for new reports, and for the state check that a member lacks. The pauses grow, because an obstacle can last
// for days. No follower sends a report unasked, since nothing would repeat a lost one.
func (u *upgrades) pursueRise(now time.Duration, programs []memberProgram, isReady bool) {
	r, rise := u.r, u.leader.rise
	age := now - rise.began
	if isReady && now >= rise.trial.retryAt { // Only outdated reports or the trial remain.
		rise.askAt = min(rise.askAt, now+r.group.HeartbeatInterval)
	}
	if now >= rise.askAt {
		rise.askAt = now + max(r.group.HeartbeatInterval, min(age/4, riseAskPauseMax)) + r.checks.cycle()
		for _, m := range r.membership.Members() {
			if !r.isSelf(m) {
				r.sendNotice(m, topicProgramRequest, nil)
			}
		}
	}
	needsCheck := func(p memberProgram) bool { return p.report.Readiness.NeedsCheck && p.reportAt > rise.checked }
	if slices.ContainsFunc(programs, needsCheck) && now >= rise.checkAt && !r.checkLeader.hasOpenWork() {
		rise.checkAt = now + max(r.timeoutMax(), min(age, trialPauseMax)) // Each attempt makes every member hash its state.
		r.checks.askForCheckNow()
	}
}

// notePublished has the members asked again, because a published check may have made them ready.
func (u *upgrades) notePublished(now time.Duration) {
	u.leader.checkedAt = now
	for i := range u.peers {
		u.peers[i].askAt = 0
	}
	if rise := u.leader.rise; rise != nil {
		rise.checked, rise.askAt = now, min(rise.askAt, now+u.r.group.HeartbeatInterval/pollsPerHeartbeat)
	}
}

// hasFreshReports reports whether every member has just reported. An earlier report may lack an obstacle that arose since.
func (u *upgrades) hasFreshReports(now time.Duration) bool {
	programs, _ := u.programsOf(u.r.membership.Members())
	since := now - u.responseTimeout()
	return !slices.ContainsFunc(programs, func(p memberProgram) bool { return p.reportAt < since })
}

// isRiseNear reports whether the rise is worth waiting for. A member with a long replay can delay it for minutes.
func (u *upgrades) isRiseNear(now time.Duration, programs []memberProgram) bool {
	rise := u.leader.rise
	isLasting := func(p memberProgram) bool {
		reason, endsSoon := u.obstacleOf(p)
		isCurrent := p.reportAt >= rise.began
		return reason != "" && !endsSoon && isCurrent
	}
	hasLastingObstacle := slices.ContainsFunc(programs, isLasting)
	if hasLastingObstacle || rise.trial.err != nil || now >= rise.began+snapshotWaitMax {
		return false
	}
	return u.isCheckAboutToEnd(now, rise.began)
}

// startRiseTrial looks for data that the reload at the rise would lose. No command waits for it, because writing a large state
// takes minutes. A value that arrives later stops no replica: a layer keeps what it cannot reload.
func (u *upgrades) startRiseTrial(began time.Duration) {
	r, rise := u.r, u.leader.rise
	rise.isTrying = true
	r.snapshots.setBorrowed(true)
	u.runTrial(func(_ time.Duration, _ statemachine.Inspection, err error) {
		r.inspection.refresh(func() { // A layer can find a problem while it writes the snapshot.
			r.snapshots.setBorrowed(false)
			rise.isTrying, rise.hasPassedTrial = false, err == nil
			rise.trial, rise.askAt = rise.trial.after(r.now, r.now-began, err), r.now
		})
	})
}

// supportBlockers returns the members that cannot take part in a rise at all.
func (u *upgrades) supportBlockers() (blockers []wire.UpgradeBlocker) {
	r, active := u.r, u.r.applier.Rules()
	members := r.membership.Members()
	programs, _ := u.programsOf(members)
	for i, p := range programs {
		version := active.Version
		if p.report != nil && r.isWitness(members[i]) {
			version = p.report.VersionMin // A witness runs no application.
		}
		blockers = append(blockers, levelBlockers(active.Level+1, version, programs[i:i+1])...)
	}
	return blockers
}

// reloadsAtRise reports whether the next rise passes the state through a snapshot.
func (u *upgrades) reloadsAtRise() bool {
	return u.r.inspection.isLayer && u.r.applier.Rules().Level+1 == wire.LevelReload
}

// obstacleOf returns why a member is not ready for the next level, or "".
func (u *upgrades) obstacleOf(p memberProgram) (reason string, endsSoon bool) {
	report := p.report.Readiness
	if report.ReloadLoses != "" && u.reloadsAtRise() { // All replicas would lose that data at once.
		return "the rise reloads the state from a snapshot, which would lose data: " + report.ReloadLoses, false
	}
	return report.Obstacle, report.EndsSoon
}

// readinessBlockers returns the members that are not ready for the next level.
func (u *upgrades) readinessBlockers(programs []memberProgram) (blockers []wire.UpgradeBlocker) {
	for _, p := range programs {
		if reason, _ := u.obstacleOf(p); reason != "" {
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: reason})
		}
	}
	return blockers
}

// LevelBlockers returns what this replica would answer to a request for the upgrade status. Its own status has that only for
// the default group. Only the simulators need it.
func (r *Replica) LevelBlockers() []wire.UpgradeBlocker {
	if !r.upgrades.isCaughtUpLeader() {
		return nil
	}
	return r.upgrades.riseBlockers()
}

// riseBlockers returns UpgradeStatus.LevelBlockers.
func (u *upgrades) riseBlockers() []wire.UpgradeBlocker {
	r := u.r
	if u.keepsLevel() || !u.hasHigherLevel() {
		return nil
	}
	if blockers := u.supportBlockers(); len(blockers) > 0 {
		return blockers
	}
	programs, _ := u.memberPrograms()
	blockers, self := u.readinessBlockers(programs), r.shared.identity.Server
	if rise := u.leader.rise; rise != nil {
		if rise.trial.err != nil {
			reason := fmt.Sprintf("the rise reloads the state from a snapshot, but its state machine cannot take one: %v", rise.trial.err)
			blockers = append(blockers, wire.UpgradeBlocker{Server: self, Reason: reason})
		} else if rise.isTrying {
			blockers = append(blockers, wire.UpgradeBlocker{Server: self, Reason: "it is taking a trial snapshot"})
		}
	}
	if len(blockers) == 0 && !r.shared.levelLimit.allows(r.group.ID, r.applier.Rules().Level+1) {
		return []wire.UpgradeBlocker{{Server: self, Reason: "its replica of group 1 must rise first"}}
	}
	return blockers
}
