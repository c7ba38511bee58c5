package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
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
	obstacles []UpgradeBlocker
}

// tableBlockers returns the members that keep the leader from activating the tables in next, and requests the check that
// is missing. If mayPass is true, that check is under way, and callers should wait for it.
func (u *upgrades) tableBlockers(now time.Duration, next wire.Rules, programs []memberProgram) (blockers []UpgradeBlocker, mayPass bool) {
	r, l := u.r, &u.leader
	if !r.replay.early.enabled || !r.applier.ActivatesTable(next.Schema) {
		l.tables = nil
		return nil, false
	}
	var runs []raft.RunID
	for _, p := range programs {
		runs = append(runs, p.run)
	}
	if l.tables == nil || !slices.Equal(l.tables.runs, runs) {
		l.tables = &tableCheck{runs: runs, after: r.checkLeader.sequence, began: now, askAt: now}
		for _, p := range programs {
			l.tables.obstacles = append(l.tables.obstacles, UpgradeBlocker{Server: p.id, Reason: uncheckedReason})
		}
	}
	t := l.tables
	if t.isDone {
		return t.obstacles, false
	}
	if now >= t.askAt && !r.checkLeader.hasOpenWork() {
		t.askAt = now + max(r.timeoutMax(), min(now-t.began, trialPauseMax)) // Each attempt makes every member hash its state.
		r.checks.askForCheckNow()
	}
	// An action is answered after the activations that follow from it. A request for the status must not wait as long.
	waitMax := peerWaitTimeouts * r.timeoutMax()
	if l.performed {
		waitMax = snapshotWaitMax
	}
	return t.obstacles, now < t.began+waitMax
}

// mayFinalizeTables reports whether the oldest request may finalize the group with the rules next. Otherwise the request
// waits or has been refused. The log may have commands from before the program had tables.
func (u *upgrades) mayFinalizeTables(now time.Duration, next wire.Rules, programs []memberProgram) bool {
	blockers, _ := u.tableBlockers(now, next, programs)
	switch {
	case len(blockers) == 0:
		return true
	case !u.leader.tables.isDone && now < u.leader.tables.began+snapshotWaitMax:
		u.leader.polling = true
	default:
		u.leader.tables = nil
		u.answerRequest(fmt.Errorf("%w: group %d cannot be finalized: %s", ErrUpgrade, u.r.group.ID, describeBlockers(blockers)))
	}
	return false
}

const (
	uncheckedReason = "a new table becomes active only after a state check of all members, and this one has not been checked " +
		"since its start: wait until it has executed its log"
	earlyWriteReason = "its program has refused commands that write to a table which is not active yet, and the previous program " +
		"may have completed them: " + earlyWriteAdvice
)

// noteCheck takes the verdict from the published reports of a check.
func (u *upgrades) noteCheck(check *wire.CheckRequest) {
	t := u.leader.tables
	if t == nil || check.ID.Sequence <= t.after || !check.Hash {
		return
	}
	members := u.r.withoutWitnesses(u.r.membership)
	var obstacles []UpgradeBlocker
	if unchecked := compare.Unchecked(check, members); len(unchecked) > 0 {
		for _, m := range unchecked {
			obstacles = append(obstacles, UpgradeBlocker{Server: m.ID, Reason: uncheckedReason})
		}
		if !t.isDone {
			t.obstacles = obstacles
		}
		return
	}
	for _, m := range members.Members() {
		if compare.JudgeEarlyWrites(compare.ReportOf(check.Reports, compare.ReplicaOf(m)), check.Reports) != compare.EarlyHarmless {
			obstacles = append(obstacles, UpgradeBlocker{Server: m.ID, Reason: earlyWriteReason})
		}
	}
	t.isDone, t.obstacles = true, obstacles
	t.after = check.ID.Sequence - 1 // A late report of an older check must not undo this one.
	u.changed = true
}
