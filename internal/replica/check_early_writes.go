package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// earlyWriteCheck finds out whether this program has refused a command that the previous program has completed, because
// the command now writes to a table that is not active yet. Until that is known, the previous program must be able to
// start again without a false report (design/tables.md#early-writes).
type earlyWriteCheck struct {
	r       *Replica
	enabled bool

	checked      raft.Index // the latest check that member wait no longer waits for
	harmless     raft.Index // the latest check that has found the early writes of all members harmless
	isSuspect    bool       // a later check has found otherwise, perhaps only for another member
	lacksProof   bool       // all members were checked, and none could end this replica's doubt
	hasLostTimer bool       // a check has covered a timer's early write, and no peer knew of a dismissal
	dismissed    raft.Index // the latest dismissal in this process run
	listed       error      // the problem in the status, or nil

	awaited    raft.Index    // the entry that the requested check must cover; zero if none is requested
	askedAt    time.Duration // when that check was first requested
	askAt      time.Duration
	quietUntil time.Duration // keeps a stream of refused commands from causing a stream of checks
}

func (e *earlyWriteCheck) awaitsTable() bool {
	return e.enabled && len(e.r.applier.InactiveTables()) > 0
}

// writes returns the early writes on which the current state depends.
func (e *earlyWriteCheck) writes() apply.EarlyWrites {
	if !e.enabled {
		return apply.EarlyWrites{}
	}
	return e.r.applier.EarlyWrites()
}

// doubted returns the last of the given writes that needs a proof, or zero.
func (e *earlyWriteCheck) doubted(writes apply.EarlyWrites) raft.Index {
	if e.awaitsDismissal(writes) {
		return writes.Last
	}
	last := max(writes.LastReplayed, e.r.replay.record.EarlyDoubt)
	if !writes.Exist() || last <= e.r.replay.record.EarlyConfirmed {
		return 0
	}
	return max(last, writes.First)
}

// awaitsDismissal reports whether a timer has made an early write, and no operator has accepted that for this build.
func (e *earlyWriteCheck) awaitsDismissal(writes apply.EarlyWrites) bool {
	return writes.FirstTimer > e.dismissed && !e.r.replay.record.EarlyTimersDismissed
}

// dismiss accepts the early writes up to an entry, which the replica may have yet to execute.
func (e *earlyWriteCheck) dismiss(index raft.Index) {
	e.dismissed = max(e.dismissed, index)
	e.confirm(index)
}

// recordDismissedTimers extends a dismissal to all timers of this build. A dismissal from before their first early write had
// another reason, and does not count.
func (e *earlyWriteCheck) recordDismissedTimers(writes apply.EarlyWrites) {
	if writes.FirstTimer != 0 && writes.FirstTimer <= e.dismissed && !e.r.replay.record.EarlyTimersDismissed {
		e.recordFirstStart()
		e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.EarlyTimersDismissed = true })
	}
}

func (e *earlyWriteCheck) isInDoubt() bool { return e.doubted(e.writes()) != 0 }

// hasDiffered reports whether a check has found a difference, and no proof has followed.
func (e *earlyWriteCheck) hasDiffered() bool {
	return e.r.replay.record.EarlyDiffers && e.r.replay.record.EarlyDoubt > e.r.replay.record.EarlyConfirmed
}

// lacksWrites reports whether another server has completed a command that this one has refused for its inactive table.
func (e *earlyWriteCheck) lacksWrites() bool {
	return e.hasDiffered() && e.awaitsTable() && e.isInDoubt()
}

// withholds reports whether a state with the given writes may be wrong, so that the build is not accepted and its hash not
// stored. The previous program would otherwise be compared with that state, and be blamed for the difference.
func (e *earlyWriteCheck) withholds(writes apply.EarlyWrites) bool {
	isUnchecked := writes.Last > e.harmless
	mayBeWrong := e.isSuspect || isUnchecked || e.doubted(writes) != 0
	return e.enabled && mayBeWrong
}

// applyLimit ends an apply job where the replay ends, so that no later write is taken for a replayed one.
func (e *earlyWriteCheck) applyLimit(limit raft.Index) raft.Index {
	if end := e.r.replay.lastOfOtherBuilds(); e.enabled && e.r.nextToApply <= end {
		return min(limit, end+1)
	}
	return limit
}

// hasCaughtUp reports whether the replay is over. Until then, a later entry may still activate the table.
func (e *earlyWriteCheck) hasCaughtUp() bool {
	r := e.r
	return r.leader != 0 && r.hasState() && r.applied >= max(r.lag.catchUpTo, min(r.replay.replayEnd, r.tail.Next-1))
}

func (e *earlyWriteCheck) turn(now time.Duration) {
	r := e.r
	if !e.enabled {
		return
	}
	writes, awaitsTable := e.writes(), e.awaitsTable()
	if !awaitsTable {
		e.isSuspect = false
	}
	if !writes.Exist() {
		e.end()
	}
	// A new group, and a replay from before an activation, have inactive tables too. They need no record.
	isInRollout := awaitsTable && r.applier.Rules().Finalized() && e.hasCaughtUp()
	if writes.Exist() || isInRollout {
		e.recordFirstStart()
	}
	e.recordDismissedTimers(writes)
	if e.withholds(writes) {
		r.replay.withdrawBuild()
	}
	if e.awaited == 0 && e.needsCheck() && now >= e.quietUntil {
		e.awaited, e.askedAt, e.askAt = writes.Last, raft.Never, now
	}
	if e.awaited != 0 && e.hasCaughtUp() && now >= e.askAt {
		e.ask(now)
	}
	if problem := e.problem(); !errors.Is(problem, e.listed) {
		e.listed = problem
		r.checks.reportProblem("early writes", problem)
	}
}

// end forgets the findings about writes on which the state no longer depends.
func (e *earlyWriteCheck) end() {
	e.awaited, e.lacksProof, e.hasLostTimer = 0, false, false
	if e.r.replay.record.EarlyDoubt != 0 && e.hasCaughtUp() {
		e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.EarlyDoubt, f.EarlyDiffers = 0, false })
	}
}

// recordFirstStart stores where the log ended when this build first started. Without it, a restart would put this build's
// own refusals in doubt.
func (e *earlyWriteCheck) recordFirstStart() {
	r := e.r
	r.replay.setPending(r.checks.build, max(r.replay.lastOfOtherBuilds(), 1)) // Zero would mean that nothing is recorded.
}

func (e *earlyWriteCheck) awaitsProof() bool { return e.isInDoubt() && e.problem() == nil }

func (e *earlyWriteCheck) needsCheck() bool { return e.writes().Last > e.checked || e.awaitsProof() }

// isPending reports whether member wait must wait. A doubt never ends by a timeout.
func (e *earlyWriteCheck) isPending() bool {
	asksNext := e.needsCheck() && e.r.now >= e.quietUntil
	return e.awaited != 0 || asksNext || e.awaitsProof() || e.mayPrecedeActivation()
}

// mayPrecedeActivation reports whether a check runs for which a new table may be waiting. After the last member wait of a
// rollout, callers expect the new commands to work.
func (e *earlyWriteCheck) mayPrecedeActivation() bool {
	if !e.awaitsTable() {
		return false
	}
	isRunning := func(own *ownCheck) bool { return own.request.Action != "" && own.jobs > 0 }
	return slices.ContainsFunc(e.r.checks.own, isRunning) || e.r.upgrades.isCheckingTables()
}

func (e *earlyWriteCheck) deadline() time.Duration {
	switch {
	case e.awaited != 0 && e.hasCaughtUp():
		return e.askAt
	case e.awaited == 0 && e.needsCheck():
		return e.quietUntil
	}
	return raft.Never
}

// ask requests a check, at growing intervals. The leader ignores the request while a requested check runs.
func (e *earlyWriteCheck) ask(now time.Duration) {
	e.askedAt = min(e.askedAt, now)
	e.askAt = now + max(e.r.timeoutMax(), min(now-e.askedAt, checkResendMax))
	e.r.checks.askForCheckNow()
}

func (e *earlyWriteCheck) addToReport(report *wire.CheckReport, o apply.Observation) {
	if !e.enabled {
		return
	}
	e.recordDismissedTimers(o.EarlyWrites)
	report.AwaitsTable = e.awaitsTable()
	report.EarlyWrite, report.EarlyDoubt = o.EarlyWrites.First, e.doubted(o.EarlyWrites)
	report.EarlyTimer, report.EarlyTimersDismissed = e.awaitsDismissal(o.EarlyWrites), e.r.replay.record.EarlyTimersDismissed
}

// confirm records the proof for the early writes up to an entry.
func (e *earlyWriteCheck) confirm(index raft.Index) {
	if !e.awaitsTable() {
		return
	}
	e.recordFirstStart() // The proof belongs to this build.
	if index > e.r.replay.record.EarlyConfirmed {
		e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.EarlyConfirmed = index })
	}
}

// conclude draws the conclusions from the reports of a check. The leader may publish further reports of the same check later.
func (e *earlyWriteCheck) conclude(check *wire.CheckRequest, own *ownCheck) {
	r := e.r
	if !e.awaitsTable() {
		return
	}
	lacksHash := !check.Hash || own.report.HashDeferred
	describesReplacedState := own.report.EarlyWrite != 0 && own.report.EarlyWrite != e.writes().First
	precedesDismissal := own.report.EarlyTimer && !e.awaitsDismissal(e.writes())
	if lacksHash || describesReplacedState || precedesDismissal {
		return
	}
	if own.report.EarlyTimer && compare.HasDismissedTimers(r.checks.build, check.Reports) {
		// This replica has missed the dismissal. The leader learns from another check that the doubt has ended.
		e.dismissed, e.checked, e.quietUntil = max(e.dismissed, check.Index), 0, 0
		return
	}
	reports, isComplete := check.Reports, len(compare.Unchecked(check, own.membership)) == 0
	verdict := compare.JudgeEarlyWrites(&own.report, reports)
	switch {
	case verdict == compare.EarlyDiffers:
		e.recordDifference(check.Index)
	case own.report.EarlyDoubt == 0, own.report.EarlyTimer:
	case verdict == compare.EarlyHarmless:
		e.confirm(check.Index)
	case isComplete:
		e.lacksProof = true
	}
	if own.report.EarlyWrite != 0 && verdict != compare.EarlyDiffers {
		e.shareDoubt(&own.report, reports)
	}
	isHarmful := func(report wire.CheckReport) bool {
		return compare.JudgeEarlyWrites(&report, reports) != compare.EarlyHarmless
	}
	if slices.ContainsFunc(reports, isHarmful) {
		e.isSuspect = true
	} else if isComplete {
		e.isSuspect, e.harmless = false, max(e.harmless, check.Index)
		r.replay.addHeld(check.Index)
	}
	// A member that is down must not keep member wait from passing for the others.
	hasWaited := e.awaited != 0 && r.now-e.askedAt >= r.checks.usualDuration()
	isFinal := isComplete || hasWaited || verdict == compare.EarlyDiffers
	if own.report.EarlyWrite != 0 && isFinal {
		e.hasLostTimer = e.hasLostTimer || own.report.EarlyTimer
		e.finishCheck(check.Index)
	}
}

// recordDifference stores the finding, so that it outlasts the peers that have shown it.
func (e *earlyWriteCheck) recordDifference(index raft.Index) {
	isOverruled := index < e.r.replay.record.EarlyConfirmed
	if e.hasDiffered() || isOverruled {
		return
	}
	e.recordFirstStart()
	e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.EarlyDoubt, f.EarlyDiffers, f.EarlyConfirmed = index, true, 0 })
}

// shareDoubt takes over the doubt of a peer with the same state. Otherwise replacing the doubting servers would end it.
func (e *earlyWriteCheck) shareDoubt(own *wire.CheckReport, reports []wire.CheckReport) {
	for i := range reports {
		peer, record := &reports[i], e.r.replay.record
		isNew := peer.EarlyDoubt > max(record.EarlyDoubt, record.EarlyConfirmed, own.EarlyDoubt)
		// A timer's doubt needs no copy: each replica with that state has executed the timer too.
		if isNew && !peer.EarlyTimer && compare.SameState(own, peer) && compare.JudgeEarlyWrites(peer, reports) == compare.EarlyUnproven {
			e.recordFirstStart()
			e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.EarlyDoubt = peer.EarlyDoubt })
		}
	}
}

func (e *earlyWriteCheck) finishCheck(index raft.Index) {
	r := e.r
	if index < e.awaited {
		return
	}
	e.checked, e.awaited = max(e.checked, index), 0
	e.quietUntil = r.now + max(r.group.CheckInterval, time.Duration(hashPauseFactors[hashForCheck])*r.hashes.cost)
}

// reportDetachedSnapshot warns of a snapshot that may lack acknowledged writes, because a backup may be made of it.
func (e *earlyWriteCheck) reportDetachedSnapshot(index raft.Index) {
	if e.isInDoubt() && e.writes().First <= index {
		e.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the snapshot at %d lacks the commands that this program has refused "+
			"because they write to a table that is not active yet, so no restart uses it; take a new backup after going back", index)})
	}
}

// noteRequiredSnapshot records that the previous program can no longer execute the refused commands on this server.
func (e *earlyWriteCheck) noteRequiredSnapshot(index raft.Index) {
	writes := e.writes()
	isInSnapshot := writes.Exist() && writes.First <= index
	wasNeverChecked := writes.First > e.harmless
	if isInSnapshot && (wasNeverChecked || e.isInDoubt()) {
		e.r.replay.changeFindings(func(f *wire.ReplayRecord) { f.LostWrites = true })
	}
}

const (
	earlyWriteAdvice = "start the previous program on every server, which then executes the refused commands and timers; " +
		"until then, keep every server's state; in the next release, " + wire.EarlyWriteCure + "; to accept " +
		"the loss instead, run `oarlock verify --dismiss`, replace any state that differs, and run it again"
	earlyTimerAdvice = "start the previous program on every server, which then executes the refused timers; afterwards, release " +
		"a program that writes the table only once it is active; to give up that work instead, run `oarlock verify --dismiss`"
)

var (
	errEarlyWriteOfTimer = errors.New("this program has refused the work of a timer because it writes " + wire.EarlyWriteCause +
		", and no caller can repeat that work; " + earlyTimerAdvice)
	errEarlyWriteDiffers = errors.New("this program has refused commands because they write " + wire.EarlyWriteCause +
		", and another server has completed them, so this server lacks acknowledged writes; " + earlyWriteAdvice)
	errEarlyWriteUnproven = errors.New("this program has refused old commands of the log because they write " +
		wire.EarlyWriteCause + "; the previous program may have completed them, and neither a stored hash nor another server " +
		"shows that it has not; " + earlyWriteAdvice)
	errEarlyWriteLost = errors.New("a program has refused commands because they wrote to a table that was not active yet, and the " +
		"log's size or a repair required a snapshot of that state, so this server may lack acknowledged writes; " +
		repairAdvice + "; " + dismissAdvice)
	errEarlyWriteInBackup = errors.New("a backup's entries were executed by a program that refused some of them because they write " +
		"to a table that was not active yet, so the restored state is wrong if the original program completed them; " +
		restoreAdvice + "; " + dismissAdvice)
)

// problem returns why a rollout must stop, or nil.
func (e *earlyWriteCheck) problem() error {
	switch {
	case !e.isInDoubt():
		return nil
	case e.hasLostTimer && e.awaitsDismissal(e.writes()):
		return errEarlyWriteOfTimer
	case e.hasDiffered():
		return errEarlyWriteDiffers
	case e.lacksProof:
		return errEarlyWriteUnproven
	}
	return nil
}
