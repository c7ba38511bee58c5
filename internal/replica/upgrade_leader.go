package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// upgrades is the part of a replica that manages the group's rules: its level, version and schema
// (design/upgrades.md#versions).
//
// An upgrade entry contains the complete new rules, so a leader must know the current ones to write it. The leader
// therefore decides only after it has executed the first entry of its term, and has at most one upgrade entry pending.
type upgrades struct {
	basePart
	own           programReport
	peers         []peerProgram
	reportedTerm  raft.Term    // the latest term whose leader was sent this server's report
	reportedTo    raft.Member  // the leader of that term
	changed       bool         // reports, members or rules have changed since the leader last compared them
	announced     wire.Rules   // the rules for which EventUpgrade was last emitted
	lastMigration raft.Index   // the latest migration that has caused a snapshot
	storedCommit  raft.Index   // the commit index when the replica started
	startedEmpty  bool         // the log had no entries then
	hasFollowed   bool         // another full member has led the group during this process run
	unfit         *raft.GaveUp // why this leader has cancelled the pending membership change, or nil
	leader        upgradeLeaderState
	readiness     readiness
	levelZero     levelZeroHold
	notedLimits   *raft.GroupLimits // the limits with which this server has last compared its settings

	initialReportAt time.Duration // the earliest time for the next reports during the bootstrap
}

// upgradeLeaderState is reset when a leader's term ends.
type upgradeLeaderState struct {
	term       raft.Term
	electedAt  time.Duration
	waitUntil  time.Duration // missing or outdated reports are awaited until this time
	waiting    bool          // the leader is waiting for members' reports before it decides
	polling    bool          // the leader is waiting for something on this server, and plans again in every turn
	pausing    bool          // commands wait while the leader is polling
	awaited    raft.Index    // the entry that must be executed before the leader knows the current rules
	appended   *wire.Rules   // the rules in this leader's latest upgrade entry, or nil
	due        *wire.Rules   // rules that must be appended before any further command is admitted, or nil
	dueAction  bool          // the rules in due were requested by requests[0]
	dueState   []byte        // the initial state that belongs to the rules in due
	requests   []adminRequest
	performed  bool             // the entry for the first request has been appended
	snapshot   *upgradeSnapshot // the latest one since this leader's last upgrade entry, or nil
	trial      trialFailure
	pauseUntil time.Duration // see mayPause

	backupVersion uint64 // see raisesForBackup
	notesRaise    bool   // the status has the note of noteWaitingLimits
	lacksReports  bool   // a new group has no rules, because reports are missing that may still arrive

	doubtedAt time.Duration // when doubted was last empty
	checkAt   time.Duration // the earliest time for the next state check that an activation needs

	checkedAt time.Duration         // when the reports of a state check were last published
	isNear    bool                  // the members that block the activation need only time
	doubted   []wire.UpgradeBlocker // see permitBlockers
	rise      *levelRise            // nil unless every member supports the next level

	comparison *programComparison // only for the status and for surveys; may be nil
}

// isBusy reports whether the leader has scheduled an entry, or waits before it decides.
func (l *upgradeLeaderState) isBusy() bool { return l.due != nil || l.waiting || l.polling }

// isUnfinished reports whether the leader is busy, has a request to answer, or has an activation that members block.
func (l *upgradeLeaderState) isUnfinished() bool {
	return l.isBusy() || len(l.requests) > 0 || len(l.doubted) > 0
}

// mustActFirst reports whether the oldest request asks for an action whose entry has not been appended. A request must exist.
func (l *upgradeLeaderState) mustActFirst() bool {
	return !l.performed && l.requests[0].action != wire.UpgradeShow
}

// pollsPerHeartbeat is how often a polling leader plans in one heartbeat interval, if no input arrives.
const pollsPerHeartbeat = 4

func (u *upgrades) load(stored *raft.State) error {
	takesPartInBootstrap := len(u.r.group.Founders) > 0 && !stored.Birth.Complete
	allowsFinalizing := !u.r.group.InternalKeepsLevel && !u.r.witness.on
	u.own = u.ownReport(takesPartInBootstrap && allowsFinalizing)
	u.storedCommit, u.startedEmpty = u.r.commit, stored.Next <= 1
	if err := u.refuseLossyProgram(); err != nil {
		return err
	}
	u.loadLevelZeroHold()
	u.publishLevel()
	u.publishObstacle()
	return nil
}

// isCaughtUpLeader reports whether this server leads, and has executed every upgrade entry in its log.
func (u *upgrades) isCaughtUpLeader() bool {
	l := &u.leader
	return u.r.role == raft.RoleLeader && l.term == u.r.term && u.r.applied >= l.awaited
}

// newestRules returns the rules (version and schema) that will apply to this leader's next entry.
func (u *upgrades) newestRules() wire.Rules {
	if l := &u.leader; l.appended != nil {
		return *l.appended
	}
	return u.r.applier.Rules()
}

// lacksActiveVersion reports whether the group's active version is older than any that this server's program implements.
func (u *upgrades) lacksActiveVersion() bool {
	return u.own.VersionMin > u.r.applier.Rules().Version
}

// expectsFirstSchema reports whether the program's tables need a schema that the group is about to get.
func (u *upgrades) expectsFirstSchema() bool {
	r := u.r
	needsSchema := r.applier.Program().HasTables && !r.applier.Rules().Finalized()
	return needsSchema && (!u.keepsLevel() || u.leader.lacksReports)
}

// awaitsRules reports whether proposals must wait, because the rules under which they would run are about to change, or
// are not known yet. That matters only for a machine that uses the rules, and for a new group.
func (u *upgrades) awaitsRules() bool {
	r, l := u.r, &u.leader
	switch {
	case r.node.Role() != raft.RoleLeader: // r.role is not updated yet in the turn that wins an election
		return false
	case l.due != nil || l.pausing:
		return true
	case u.isNewGroup():
		return l.waiting || !u.isCaughtUpLeader()
	case u.isCaughtUpLeader():
		return false
	}
	// An upgrade entry that this leader has yet to execute may change the rules.
	usesRules := r.applier.Admits() || r.applier.Program().Declared()
	return usesRules
}

// isNewGroup reports whether the group has neither rules nor a state. It has nothing to compare or to lose, so it takes
// its first rules without a levelRise.
func (u *upgrades) isNewGroup() bool {
	if u.r.witness.on || u.r.applier.Rules().Finalized() || !u.r.applier.Untouched() {
		return false
	}
	return !u.keepsLevel() || u.own.VersionMin > 1 // A program without version 1 cannot run at level 0.
}

// hasAdmitted reports whether proposals that were admitted under the current rules have yet to be appended.
func (u *upgrades) hasAdmitted() bool {
	return u.r.admission.hasAdmitted() || len(u.r.proposals.parked) > 0
}

// isUnused reports whether the state is empty, and no proposal can precede the leader's next upgrade entry.
func (u *upgrades) isUnused() bool {
	return u.r.applier.Untouched() && u.r.inflight.end == 0 && !u.hasAdmitted()
}

// updateRole fails the pending upgrade requests and resets the leader's state, after every change of the role or term.
func (u *upgrades) updateRole() {
	r, l := u.r, &u.leader
	for i, o := range l.requests {
		if i == 0 && l.performed {
			r.answer(o.done, nil, apply.ErrLostLeadership)
		} else {
			r.answer(o.done, nil, r.notLeaderError())
		}
	}
	u.setTrialFailure(trialFailure{})
	if l.notesRaise {
		u.setLimitsNote(noteRaise, nil)
	}
	*l, u.unfit = upgradeLeaderState{}, nil
	if r.role == raft.RoleLeader {
		*l = upgradeLeaderState{term: r.term, electedAt: r.now, awaited: r.tail.Next - 1, waitUntil: r.now + r.timeoutMax()}
		u.changed = true
	}
}

// startRequest queues a call of Server.Upgrade.
func (u *upgrades) startRequest(o adminRequest) {
	r, l := u.r, &u.leader
	switch {
	case o.action > wire.UpgradeActionMax:
		r.answer(o.done, nil, fmt.Errorf("%w: unknown upgrade action %d", wire.ErrMalformed, o.action))
	case !r.acceptsRequests():
		r.answer(o.done, nil, r.notLeaderError())
	case len(l.requests) >= adminRequestsMax:
		r.answer(o.done, nil, fmt.Errorf("%w: too many callers (%d) are already waiting for an upgrade of this group", wire.ErrBusy, adminRequestsMax))
	default:
		o.deadline = r.now + u.responseTimeout()
		l.requests = append(l.requests, o)
		if o.action != wire.UpgradeShow {
			l.trial.retryAt = 0
		}
	}
}

// plan decides whether an upgrade entry is due, and answers the requests that need none.
func (u *upgrades) plan(now time.Duration) {
	u.announceRules()
	u.publishLevel()
	u.publishObstacle()
	u.noteLowerLimits()
	// An upgrade entry contains the complete rules, so a leader that does not know the current ones could undo a change.
	if !u.isCaughtUpLeader() || !u.hasReasonToPlan(now) {
		return
	}
	l := &u.leader
	u.changed, l.waiting, l.polling, l.pausing = false, false, false, false
	l.due, l.dueAction, l.dueState = nil, false, nil
	programs, complete := u.memberPrograms()
	u.planEntry(now, programs, complete)
	u.noteWaitingLimits(programs)
	if l.isBusy() {
		return
	}
	for len(l.requests) > 0 && !l.mustActFirst() {
		// The members' first responses to this leader are probably on their way, or the reports that end their doubts.
		expectsReports := !complete || len(l.doubted) > 0
		l.waiting = expectsReports && now < l.waitUntil
		if l.waiting {
			return
		}
		u.answerRequest(nil)
	}
}

// hasReasonToPlan reports whether the leader's last decision may no longer hold. Most turns need not compare the programs.
func (u *upgrades) hasReasonToPlan(now time.Duration) bool {
	l := &u.leader
	retriesTrial := l.trial.err != nil && now >= l.trial.retryAt
	pursuesRise := l.rise != nil && now >= l.rise.askAt
	return u.changed || l.isUnfinished() || retriesTrial || pursuesRise
}

// planEntry schedules the most urgent upgrade entry, if any, or notes what the leader waits for.
func (u *upgrades) planEntry(now time.Duration, programs []memberProgram, complete bool) {
	l, active := &u.leader, u.r.applier.Rules()
	if active.Initial == wire.InitialDue {
		u.planInitialState(now, active)
		return
	}
	if u.awaitsInitialMembers(programs) {
		return
	}
	if u.isNewGroup() {
		u.planFirstRules(now, programs, complete)
		if l.isBusy() {
			return
		}
	}
	u.planAfterJump(now, active, programs, complete)
	if l.isBusy() {
		return
	}
	// The catalog and the shards are younger than level 0. One without rules is new, even if it has a state.
	if !active.Finalized() && complete && u.r.shared.CatalogOwns(u.r.group.ID) {
		isEmpty := u.record().BeginsHigh() // The snapshot of its jump has touched the machine.
		if rules, ok := firstRules(programs, isEmpty); ok {
			u.planFirstLevel(now, rules, programs)
			return
		}
	}
	for len(l.requests) > 0 && l.mustActFirst() {
		u.planAction(now, active, programs, complete)
		if l.isBusy() {
			return
		}
	}
	if goesFirst := u.planRise(now, active, programs); goesFirst || !active.Finalized() {
		return
	}
	next := active
	// Higher limits get an entry of their own, so that they wait for no permit and no trial snapshot.
	if next.Raised = u.nextRaised(active, programs); next.Raised != active.Raised {
		l.due = &next
		return
	}
	if complete {
		next = u.forRecovery(active, nextRules(active, programs))
	}
	if !u.mayEndWayBack(now, !next.Equal(active), programs) {
		next = active
	}
	u.planActivation(now, active, next)
}

// planFirstRules gives a new group its first rules, once the programs of its members are known.
func (u *upgrades) planFirstRules(now time.Duration, programs []memberProgram, complete bool) {
	l := &u.leader
	mayArrive := !complete
	if !complete && u.own.Initial && u.own.VersionMin == 1 {
		programs = u.initialPrograms()
		complete = programs != nil
	}
	l.lacksReports = !complete && mayArrive
	if !complete {
		l.waiting = mayArrive && now < l.waitUntil
		return
	}
	if rules, ok := firstRules(programs, u.r.applier.Untouched() && u.r.inflight.end == 0); ok {
		u.planFirstLevel(now, rules, programs)
	}
}

// planAction handles the oldest upgrade request. It schedules a log entry, waits for members' reports, or answers the request.
// Even an action that changes nothing gets an entry, because this server may have been deposed and have outdated rules.
func (u *upgrades) planAction(now time.Duration, active wire.Rules, programs []memberProgram, complete bool) {
	l := &u.leader
	action, deadline, next := l.requests[0].action, l.requests[0].deadline, active
	level := uint64(1)
	if action == wire.UpgradeLevel2 {
		level = 2
	}
	switch {
	case action == wire.UpgradeStartCatalog:
		u.planMark(active)
		return
	case active.Level >= level:
	case action == wire.UpgradeHold:
		u.holdLevelZero()
		return
	case action == wire.UpgradeRelease && !u.levelZero.held:
		u.answerRequest(nil)
		return
	case !complete && now < l.waitUntil:
		l.waiting = true
		return
	case now <= deadline && !u.allRespondedSince(deadline-u.responseTimeout()):
		// Wait for a fresh response from every member. A level never falls, and a member that was stopped a moment
		// ago still counts as reachable.
		l.waiting, l.waitUntil = true, max(l.waitUntil, deadline+1)
		return
	case !active.Finalized():
		if blockers := upgradeBlockers(active, programs); len(blockers) > 0 {
			refusal := fmt.Errorf("%w: group %d cannot be finalized: %s", wire.ErrUpgrade, u.r.group.ID, describeBlockers(blockers))
			u.answerRequest(kindOfMissing(programs).Mark(refusal))
			return
		}
		next, _ = firstRules(programs, false) // every member implements version 1, or it would be a blocker
		if !u.mayFinalizeTables(now, next.Schema, programs) {
			return
		}
		next.Held = u.levelZero.held
	}
	if next.Level < level {
		u.planLevel(now, level, next, programs)
		return
	}
	if action != wire.UpgradeFinalize && action != wire.UpgradeLevel2 {
		next.Held = action != wire.UpgradeRelease
	}
	l.due, l.dueAction = &next, true
}

// responseTimeout returns how long a request waits for a response from every member. The election timeout fits only the
// nearest quorum.
func (u *upgrades) responseTimeout() time.Duration {
	timeout := u.r.timeoutMax()
	for _, p := range u.r.node.Status().Progress {
		timeout = max(timeout, raft.NeededTimeout(p.RoundTrip, 0))
	}
	return timeout
}

// answerRequest completes the first request with an error or with the status.
func (u *upgrades) answerRequest(err error) {
	l := &u.leader
	o := l.requests[0]
	l.requests, l.performed = l.requests[1:], false
	// The server's own status omits these items, because it covers thousands of groups.
	status := u.status()
	programs, _ := u.memberPrograms()
	changes := waitingChanges(u.r.applier.Rules(), programs)
	status.LevelBlockers = u.riseBlockers()
	status.PendingItems, status.PendingCount = changes[:min(len(changes), wire.UpgradePendingMax)], len(changes)
	status.Summary = summarizeRelease(u.r.applier.Rules(), programs, changes)
	for _, fill := range u.r.applier.Inspection().Fills {
		status.Fills = append(status.Fills, wire.UpgradeFill(fill))
	}
	u.r.answerAdmin(o, status, err)
}

// appendDueRules appends the due upgrade entry, once all commands that were admitted under the old rules are in the log.
func (u *upgrades) appendDueRules(now time.Duration) {
	l := &u.leader
	if l.due == nil || u.hasAdmitted() {
		return
	}
	if u.awaitsTimers() {
		return
	}
	payload := l.dueState
	if beginsSeals := l.due.Level >= wire.LevelSeals && !u.r.seals.isInLog(); beginsSeals && u.r.seals.enabled {
		payload = apply.FirstTrust(u.r.checks.build)
	}
	index, err := u.r.proposals.appendEntry(now, raft.KindUpgrade, wire.AppendUpgrade(nil, *l.due, payload))
	if err != nil {
		return // the log is full or leadership is being transferred; a later turn retries
	}
	l.appended, l.due, l.awaited, l.performed = l.due, nil, index, l.performed || l.dueAction
	l.snapshot, l.pauseUntil, u.changed = nil, 0, true
}

// deadline returns when upgrades.plan must run again without any input.
func (u *upgrades) deadline() time.Duration {
	l, at := &u.leader, raft.Never
	switch {
	case !u.isCaughtUpLeader():
		return at
	case l.polling:
		return u.r.now + max(u.r.group.HeartbeatInterval/pollsPerHeartbeat, 1)
	case l.waiting:
		return l.waitUntil
	case l.due != nil: // appendDueRules must first append the entry.
		return at
	case len(l.requests) > 0 || u.changed:
		return u.r.now
	case l.trial.err != nil:
		at = l.trial.retryAt
	}
	if l.rise != nil {
		at = min(at, l.rise.askAt)
	}
	return at
}

// announceRules emits an event after the rules have changed. After a migration it also requests a snapshot, which lets
// later programs drop the previous version.
func (u *upgrades) announceRules() {
	r := u.r
	rules := r.applier.Rules()
	rules.Initial = wire.InitialAbsent // Logging the initial state needs no event.
	if rules.Finalized() && !isSameRules(rules, u.announced) {
		u.announced = rules
		u.publishHold(rules)
		r.emitEvent(Event{Kind: EventUpgrade, Version: rules.Version, Level: rules.Level})
	}
	if at := r.applier.LastMigration(); at > u.lastMigration && at <= r.applied {
		u.lastMigration = at
		r.snapshots.request()
	}
}

// isSameRules is a fast form of Rules.Equal that is cheap enough to call in every turn. Schemas are never modified, so
// the same slice means the same items.
func isSameRules(a, b wire.Rules) bool {
	if isSameSlice(a.Schema, b.Schema) {
		a.Schema, b.Schema = nil, nil
	}
	return a.Equal(b)
}

// status returns this replica's view of the group's upgrade.
func (u *upgrades) status() wire.UpgradeStatus {
	rules, own := u.r.applier.Rules(), &u.own
	s := wire.UpgradeStatus{
		Finalized: rules.Finalized(), Held: u.isHeld(), Version: rules.Version, VersionMin: own.VersionMin, VersionMax: own.VersionMax,
		SchemaItems: len(rules.Schema), Level: rules.Level, LevelMax: own.LevelMax, Atomic: atomicity(rules),
	}
	if mark := rules.Catalog; mark.Cluster == u.r.shared.identity.Cluster && !mark.IsZero() {
		s.Catalog, s.CatalogStarting = mark.Active, !mark.Active
	} else if mark.Active { // The catalog comes from another cluster's backup, and is about to be adopted.
		s.Catalog = u.r.shared.storedCatalog.Load()
	}
	if u.isCaughtUpLeader() {
		programs, complete := u.memberPrograms()
		s.Blockers = slices.Concat(u.compare(rules, programs).blockers, u.leader.doubted)
		if rules.Held && len(u.leader.doubted) == 0 { // Nothing is due, but the operator must know before ending the hold.
			isUndoubted := func(p memberProgram) bool { return p.report == nil || !p.report.Stopped }
			s.Blockers = append(s.Blockers, permitBlockers(slices.DeleteFunc(slices.Clone(programs), isUndoubted))...)
		}
		s.CanFinalize = !rules.Finalized() && len(s.Blockers) == 0
		if err := u.leader.trial.err; err != nil {
			s.Blockers = append(s.Blockers, wire.UpgradeBlocker{Server: u.r.shared.identity.Server, Reason: err.Error()})
		}
		if report, _ := u.currentReport(); report.VersionMax < own.VersionMax {
			reason := fmt.Sprintf("the migration to version %d needs its schema, which does not fit into an entry", report.VersionMax+1)
			s.Blockers = append(s.Blockers, wire.UpgradeBlocker{Server: u.r.shared.identity.Server, Reason: reason})
		}
		if complete && rules.Finalized() {
			s.LevelDue = dueLevel(rules, programs)
		}
		if u.r.group.ID == raft.DefaultGroup { // The other groups follow this one, and may be thousands.
			s.LevelBlockers = u.riseBlockers()
		}
	}
	return s
}

func (u *upgrades) addStatus(st *GroupStatus) { st.Upgrade = u.status() }

func (u *upgrades) hasOpenWork() bool {
	if u.r.role != raft.RoleLeader {
		return false
	}
	return u.leader.isUnfinished() || u.awaitsReport()
}

// stop fails the pending requests when the replica stops.
func (u *upgrades) stop(why error) {
	for _, o := range u.leader.requests {
		u.r.answer(o.done, nil, apply.UnknownError(why))
	}
	u.leader = upgradeLeaderState{}
	u.publishHold(wire.Rules{})
	u.publishObstacle()
}
