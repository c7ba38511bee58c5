package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// upgradeState is the event loop's view of versions and schemas (decision 57).
//
// An upgrade entry contains the complete new rules, so a leader must know the current ones to write it. The leader
// therefore decides only after it has executed the first entry of its term, and has one upgrade entry open at a time.
type upgradeState struct {
	own           programReport
	peers         []peerProgram
	reportedTerm  raft.Term  // the latest term whose leader was sent this server's report
	changed       bool       // reports, members or rules have changed since the leader last compared them
	announced     wire.Rules // the rules for which EventUpgrade was last emitted
	lastMigration raft.Index // the latest migration that has caused a snapshot
	abortErr      error      // why this leader has cancelled the open membership change, or nil
	leader        upgradeLeaderState

	initialReportAt time.Duration // the earliest time for the next reports during the bootstrap
}

// upgradeLeaderState is reset when a leader's term ends.
type upgradeLeaderState struct {
	term      raft.Term
	waitUntil time.Duration // missing reports are awaited until this time
	waiting   bool          // a decision waits for reports
	awaited   raft.Index    // the rules are known once this entry is executed
	appended  *wire.Rules   // the rules in this leader's latest upgrade entry, or nil
	due       *wire.Rules   // rules that must be appended before any further command is admitted, or nil
	dueAction bool          // the first request has asked for the due rules
	requests  []adminRequest
	performed bool // the entry for the first request has been appended
}

// isCaughtUpLeader reports whether this server leads, and has executed every upgrade entry in its log.
func (r *replica) isCaughtUpLeader() bool {
	l := &r.upgrade.leader
	return r.role == raft.RoleLeader && l.term == r.term && r.applied >= l.awaited
}

// newestRules returns the rules that this leader's next entry follows.
func (r *replica) newestRules() wire.Rules {
	if l := &r.upgrade.leader; l.appended != nil {
		return *l.appended
	}
	return r.applier.Rules()
}

// awaitsRules reports whether proposals must wait, because the rules under which they would run are about to change, or
// are not known yet. That matters only for a machine that uses the rules, and for a new group.
func (r *replica) awaitsRules() bool {
	l := &r.upgrade.leader
	switch {
	case r.node.Role() != raft.RoleLeader: // r.role is not updated yet in the turn that wins an election
		return false
	case r.isNewGroup():
		return l.due != nil || l.waiting || !r.isCaughtUpLeader()
	}
	return l.due != nil || !r.isCaughtUpLeader() && (r.applier.Admits() || r.applier.Program().Declared())
}

// isNewGroup reports whether the group may still finalize by itself. A program without version 1 cannot have run in a
// group that is not finalized, so its empty state shows that the group is new.
func (r *replica) isNewGroup() bool {
	return !r.applier.Rules().Finalized && (r.upgrade.own.Initial || r.upgrade.own.VersionMin > 1 && r.applier.Untouched())
}

// updateUpgradeRole starts and ends the leader's part. It runs after every change of the role or the term.
func (r *replica) updateUpgradeRole() {
	l := &r.upgrade.leader
	for i, o := range l.requests {
		if i == 0 && l.performed {
			r.answer(o.done, nil, apply.ErrLostLeadership)
		} else {
			r.answer(o.done, nil, r.notLeaderError())
		}
	}
	*l, r.upgrade.abortErr = upgradeLeaderState{}, nil
	if r.role == raft.RoleLeader {
		*l = upgradeLeaderState{term: r.term, awaited: r.tail.Next - 1, waitUntil: r.now + r.group.ElectionTimeoutMax}
		r.upgrade.changed = true
	}
}

// startUpgradeRequest queues a call of Server.Upgrade.
func (r *replica) startUpgradeRequest(o adminRequest) {
	l := &r.upgrade.leader
	switch {
	case o.action > wire.UpgradeStartCatalog:
		r.answer(o.done, nil, fmt.Errorf("%w: unknown upgrade action %d", ErrMalformed, o.action))
	case r.role != raft.RoleLeader:
		r.answer(o.done, nil, r.notLeaderError())
	case len(l.requests) >= adminRequestsMax:
		r.answer(o.done, nil, fmt.Errorf("%w: too many callers (%d) are already waiting for an upgrade of this group", ErrBusy, adminRequestsMax))
	default:
		o.deadline = r.now + r.group.ElectionTimeoutMax
		l.requests = append(l.requests, o)
	}
}

// planUpgrade decides whether an upgrade entry is due, and answers the requests that need none.
func (r *replica) planUpgrade(now time.Duration) {
	r.announceRules()
	u, l := &r.upgrade, &r.upgrade.leader
	if !r.isCaughtUpLeader() || !u.changed && !l.waiting && l.due == nil && len(l.requests) == 0 {
		return
	}
	u.changed, l.waiting, l.due, l.dueAction = false, false, nil, false
	active := r.applier.Rules()
	programs, complete := r.memberPrograms()
	if r.isNewGroup() {
		if r.planFirstRules(now, programs, complete); l.due != nil || l.waiting {
			return
		}
	}
	// No release runs a group of a catalog, so it needs no operator if a restart or a new member came before its first rules.
	if !active.Finalized && complete && r.shared.catalogOwns(r.group.ID) {
		if rules, ok := firstRules(programs, false); ok {
			l.due = &rules
			return
		}
	}
	for len(l.requests) > 0 && !l.performed && l.requests[0].action != UpgradeShow {
		if r.planAction(now, active, programs, complete); l.due != nil || l.waiting {
			return
		}
	}
	if active.Finalized && complete {
		if next := nextRules(active, programs); !next.Equal(active) {
			l.due = &next
			return
		}
	}
	for len(l.requests) > 0 && (l.performed || l.requests[0].action == UpgradeShow) {
		if l.waiting = !complete && now < l.waitUntil; l.waiting {
			return // the members' first responses to this leader are probably on their way
		}
		r.answerUpgradeRequest(nil)
	}
}

// planFirstRules finalizes a new group if all its initial members support that.
func (r *replica) planFirstRules(now time.Duration, programs []memberProgram, complete bool) {
	l := &r.upgrade.leader
	mayArrive := !complete
	if r.upgrade.own.VersionMin == 1 {
		programs, mayArrive = r.initialPrograms()
		complete = programs != nil
	}
	if !complete {
		l.waiting = mayArrive && now < l.waitUntil
		return
	}
	if rules, ok := firstRules(programs, r.applier.Untouched() && r.lastProposalEnd == 0); ok {
		l.due = &rules
	}
}

// planAction makes the entry for the first request due, lets the request wait for reports, or answers it. Even an action
// that changes nothing gets an entry, because this server may have been deposed and not know the current rules.
func (r *replica) planAction(now time.Duration, active wire.Rules, programs []memberProgram, complete bool) {
	l := &r.upgrade.leader
	action, deadline, next := l.requests[0].action, l.requests[0].deadline, active
	switch {
	case action == wire.UpgradeStartCatalog:
		r.planMark(active)
		return
	case active.Finalized:
	case action == UpgradeRelease:
		r.answerUpgradeRequest(nil)
		return
	case action == UpgradeHold:
		r.answerUpgradeRequest(fmt.Errorf("%w: group %d is not finalized, so it activates nothing anyway; "+
			"to finalize it without an activation, run `oarlock upgrade finalize --hold`", ErrUpgrade, r.group.ID))
		return
	case !complete && now < l.waitUntil:
		l.waiting = true
		return
	case now <= deadline && !r.allRespondedSince(deadline-r.group.ElectionTimeoutMax):
		// Finalizing cannot be undone, and a member that was stopped a moment ago still counts as reachable.
		l.waiting, l.waitUntil = true, max(l.waitUntil, deadline+1)
		return
	default:
		if blockers := upgradeBlockers(active, programs); len(blockers) > 0 {
			r.answerUpgradeRequest(fmt.Errorf("%w: group %d cannot be finalized: %s", ErrUpgrade, r.group.ID, describeBlockers(blockers)))
			return
		}
		next, _ = firstRules(programs, false) // every member implements version 1, or it would be a blocker
	}
	if action != UpgradeFinalize {
		next.Held = action != UpgradeRelease
	}
	l.due, l.dueAction = &next, true
}

// answerUpgradeRequest completes the first request with an error or with the status.
func (r *replica) answerUpgradeRequest(err error) {
	l := &r.upgrade.leader
	o := l.requests[0]
	l.requests, l.performed = l.requests[1:], false
	r.answerAdmin(o, r.upgradeStatus(), err)
}

// appendDueRules appends the due upgrade entry, once all commands that were admitted under the old rules are in the log.
func (r *replica) appendDueRules(now time.Duration) {
	l := &r.upgrade.leader
	if l.due == nil || r.admission.hasAdmitted() || len(r.parked) > 0 {
		return
	}
	buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), wire.AppendRules(nil, *l.due))
	index, err := r.proposeBlock(now, raft.KindUpgrade, 1, len(buf))
	if err != nil {
		return // the log is full or leadership is being transferred; the turn that ends either condition tries again
	}
	r.builtBlocks = append(r.builtBlocks, builtBlock{first: index, buf: buf})
	l.appended, l.due, l.awaited, l.performed = l.due, nil, index, l.performed || l.dueAction
	r.upgrade.changed = true
}

// upgradeDeadline returns when planUpgrade must run again without any input.
func (r *replica) upgradeDeadline() time.Duration {
	switch l := &r.upgrade.leader; {
	case !r.isCaughtUpLeader():
	case l.waiting:
		return l.waitUntil
	case l.due == nil && (len(l.requests) > 0 || r.upgrade.changed):
		return r.now
	}
	return raft.Never
}

// announceRules emits an event after the rules have changed. After a migration it also requests a snapshot, which lets
// later programs drop the previous version.
func (r *replica) announceRules() {
	u := &r.upgrade
	if rules := r.applier.Rules(); rules.Finalized && !isSameRules(rules, u.announced) {
		u.announced = rules
		r.emitEvent(Event{Kind: EventUpgrade, Version: rules.Version})
	}
	if at := r.applier.LastMigration(); at > u.lastMigration && at <= r.applied {
		u.lastMigration, r.snapshot.wanted = at, true
	}
}

// isSameRules is a fast form of Rules.Equal for every turn. Schemas are never modified, so the same slice means the
// same items.
func isSameRules(a, b wire.Rules) bool {
	if n := len(a.Schema); n > 0 && n == len(b.Schema) && &a.Schema[0] == &b.Schema[0] {
		a.Schema, b.Schema = nil, nil
	}
	return a.Equal(b)
}

// upgradeStatus returns this replica's view of the group's upgrade.
func (r *replica) upgradeStatus() UpgradeStatus {
	rules, own := r.applier.Rules(), &r.upgrade.own
	s := UpgradeStatus{
		Finalized: rules.Finalized, Held: rules.Held, Version: rules.Version, VersionMin: own.VersionMin, VersionMax: own.VersionMax,
		SchemaItems: len(rules.Schema),
	}
	if mark := rules.Catalog; mark.Cluster == r.shared.identity.Cluster && !mark.IsZero() {
		s.Catalog, s.CatalogStarting = mark.Active, !mark.Active
	} else if mark.Active { // A restored catalog is about to become this cluster's.
		s.Catalog = r.shared.storedCatalog.Load()
	}
	if r.isCaughtUpLeader() {
		programs, _ := r.memberPrograms()
		s.Blockers = upgradeBlockers(rules, programs)
		s.CanFinalize = !rules.Finalized && len(s.Blockers) == 0
	}
	return s
}

// failUpgradeRequests fails the pending requests when the replica stops.
func (r *replica) failUpgradeRequests(why error) {
	for _, o := range r.upgrade.leader.requests {
		r.answer(o.done, nil, apply.UnknownError(why))
	}
	r.upgrade.leader = upgradeLeaderState{}
}
