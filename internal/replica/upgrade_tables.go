package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// tableCheck is the state check that a leader needs before it activates a table. After the activation, the previous program
// can no longer run, and so cannot execute the commands that the new one has refused (design/tables.md#early-writes).
//
// The members' reports of their programs would not do, because a member sends its report before it replays its log.
type tableCheck struct {
	runs      []raft.RunID // the process runs of the members; a restart needs a new check
	after     uint64       // the sequence number of the last check that may precede one of those runs
	began     time.Duration
	askAt     time.Duration
	isDone    bool
	obstacles []wire.UpgradeBlocker
}

// tableBlockers returns the members that keep the leader from activating the tables in next. It requests the check that is
// missing, and lets callers wait for it.
func (u *upgrades) tableBlockers(now time.Duration, next wire.Rules, programs []memberProgram) []wire.UpgradeBlocker {
	r, l := u.r, &u.leader
	isBeyondDoubt := len(programs) == 1 && !r.replay.early.writes().Exist() // A leader that plans has replayed its log.
	if !r.replay.early.enabled || !r.applier.ActivatesTable(next.Schema) || isBeyondDoubt {
		l.tables = nil
		return nil
	}
	runs := runsOf(programs)
	if l.tables == nil || !slices.Equal(l.tables.runs, runs) {
		l.tables = &tableCheck{runs: runs, after: r.checkLeader.sequence, began: now, askAt: now}
		for _, p := range programs {
			l.tables.obstacles = append(l.tables.obstacles, wire.UpgradeBlocker{Server: p.id, Reason: uncheckedReason})
		}
	}
	if !l.tables.isDone {
		u.awaitTableCheck(now)
	}
	// A timer may have fired since the check. The leader has executed it before it appends the entry: see awaitsTimers.
	if len(l.tables.obstacles) == 0 && r.replay.early.awaitsDismissal(r.replay.early.writes()) {
		return []wire.UpgradeBlocker{{Server: r.shared.identity.Server, Reason: earlyTimerReason}}
	}
	return l.tables.obstacles
}

// withOwnTimer adds a refused timer of the leader that no plan has found, as during a hold.
func (u *upgrades) withOwnTimer(blockers []wire.UpgradeBlocker) []wire.UpgradeBlocker {
	r := u.r
	own := wire.UpgradeBlocker{Server: r.shared.identity.Server, Reason: earlyTimerReason}
	if r.replay.early.awaitsDismissal(r.replay.early.writes()) && !slices.Contains(blockers, own) {
		return append(blockers, own)
	}
	return blockers
}

// isTableDueBesideTimers reports whether the due rules activate a table that a timer could write to before their entry.
func (u *upgrades) isTableDueBesideTimers() bool {
	r, due := u.r, u.leader.due
	if due == nil || !r.replay.early.enabled {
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

// awaitTableCheck requests the check, and decides who waits for it. A member with a long replay can delay it for minutes.
func (u *upgrades) awaitTableCheck(now time.Duration) {
	r, l, t := u.r, &u.leader, u.leader.tables
	if now >= t.askAt && !r.checkLeader.hasOpenWork() {
		t.askAt = now + max(r.timeoutMax(), min(now-t.began, trialPauseMax)) // Each attempt makes every member hash its state.
		r.checks.askForCheckNow()
	}
	isAboutToEnd := u.isCheckAboutToEnd(now, t.began)
	// An action is answered after the activations that follow from it. A request for the status must not wait as long.
	isWorthWaiting := isAboutToEnd || l.performed
	l.polling = u.isCheckingTables() && isWorthWaiting
	// After a start of all servers, the first commands may already need the table. During a rollout, commands continue.
	l.pausing = l.polling && isAboutToEnd && !u.hasServed()
}

// isCheckAboutToEnd reports whether a state check that was first requested at began is within its usual duration.
func (u *upgrades) isCheckAboutToEnd(now, began time.Duration) bool {
	r := u.r
	usualDuration := peerWaitTimeouts*r.timeoutMax() + 2*r.hashes.cost
	return now < began+usualDuration || len(r.hashes.running) > 0
}

// hasServed reports whether this leader has accepted a proposal.
func (u *upgrades) hasServed() bool { return u.r.inflight.end != 0 || u.hasAdmitted() }

// isCheckingTables reports whether this leader expects the result of its tableCheck soon.
func (u *upgrades) isCheckingTables() bool {
	t := u.leader.tables
	return t != nil && !t.isDone && u.r.now < t.began+snapshotWaitMax
}

// mayFinalizeTables reports whether the oldest request may finalize the group with the rules next. Otherwise the request
// waits or has been refused. The log may have commands from before the program had tables.
func (u *upgrades) mayFinalizeTables(now time.Duration, next wire.Rules, programs []memberProgram) bool {
	blockers := u.tableBlockers(now, next, programs)
	switch {
	case len(blockers) == 0:
		return true
	case u.isCheckingTables():
		u.leader.polling = true
	default:
		u.leader.tables = nil
		u.answerRequest(fmt.Errorf("%w: group %d cannot be finalized: %s", wire.ErrUpgrade, u.r.group.ID, describeBlockers(blockers)))
	}
	return false
}

const (
	uncheckedReason = "a new table becomes active only after a state check of all members, and this one has not been checked " +
		"since its start: wait until it has executed its log"
	earlyWriteReason = "its program has refused commands that write to a table which is not active yet, and the previous program " +
		"may have completed them: " + earlyWriteAdvice
	earlyTimerReason = "its program has refused the work of a timer that writes to a table which is not active yet: " + earlyTimerAdvice
)

// noteCheck takes the verdict from the published reports of a check.
func (u *upgrades) noteCheck(check *wire.CheckRequest) {
	t := u.leader.tables
	if t == nil || check.ID.Sequence <= t.after || !check.Hash {
		return
	}
	members := u.r.withoutWitnesses(u.r.membership)
	var obstacles []wire.UpgradeBlocker
	if unchecked := compare.Unchecked(check, members); len(unchecked) > 0 {
		for _, m := range unchecked {
			obstacles = append(obstacles, wire.UpgradeBlocker{Server: m.ID, Reason: uncheckedReason})
		}
		if !t.isDone {
			t.obstacles = obstacles
		}
		return
	}
	for _, m := range members.Members() {
		switch report := compare.ReportOf(check.Reports, compare.ReplicaOf(m)); {
		case report.EarlyTimer:
			obstacles = append(obstacles, wire.UpgradeBlocker{Server: m.ID, Reason: earlyTimerReason})
		case compare.JudgeEarlyWrites(report, check.Reports) != compare.EarlyHarmless:
			obstacles = append(obstacles, wire.UpgradeBlocker{Server: m.ID, Reason: earlyWriteReason})
		}
	}
	t.isDone, t.obstacles = true, obstacles
	t.after = check.ID.Sequence - 1 // A late report of an older check must not undo this one.
	u.changed = true
}
