package server

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
	"github.com/oarlock/oarlock/statemachine"
)

// This file contains every replica's part in a state check: it stops executing at the check's index, reports what it
// has there, and draws conclusions from all reports.

// checkState is a replica's state for the checks, the quarantine and the replacement of its state.
type checkState struct {
	self        wire.CheckReplica
	build       uint64
	hasHasher   bool
	sumsResults bool
	term        raft.Term // the term and the leader that the fields own and leader belong to
	leaderID    raft.ServerID

	leader checkLeader
	own    []*ownCheck      // this replica's part in the latest checks, oldest first
	marks  []wire.CheckMark // the restored state, followed by the latest checks
	hashes hashSchedule

	status     CheckStatus
	concluded  wire.CheckID  // the latest check in which this replica has taken part
	decided    wire.CheckID  // the latest check that has decided on its quarantine
	unchecked  bool          // the state was restored, and no check has followed
	reopenedAt time.Duration // when the replica was loaded; zero if the group was new on this server
	askAt      time.Duration
	askDelay   time.Duration
	lastHashed hashedCheck

	findings compare.Findings
	record   recordState
	quarantineState
	replacement *replacement // nil unless a call of ReplaceState is running
	keeping     keptState
	saving      bool // a state is being saved or kept, so the state machine has an open snapshot

	snapshotHashes []wire.SnapshotHash
	capturedHash   apply.Observation // the state hash for the running snapshot
	pointer        raft.SnapshotMeta // the snapshot that the log points to
	trustedFrom    atomic.Uint64     // older snapshots may contain a wrong state
}

// ownCheck is this replica's part in one check.
type ownCheck struct {
	request    wire.CheckRequest // without reports
	dispatched bool              // the replica no longer waits for the index
	jobs       int               // the number of unfinished jobs; the report is ready when they have finished
	report     wire.CheckReport
	membership raft.Membership // the membership at the index
	complete   bool            // the reports of all members were compared
}

// hashedCheck is the latest check that has compared this replica's state hash.
type hashedCheck struct {
	reports    []wire.CheckReport
	membership raft.Membership
}

const (
	// ownChecksMax limits the checks that a replica remembers, including those whose index it has not reached.
	ownChecksMax = 2 * checkRoundsMax
	// checkMarksMax is the number of marks in a report. With more than two, the results of a lost report are compared
	// at a later check.
	checkMarksMax = 8
)

// initChecks prepares the checks of a new replica, and loads their records.
func (r *replica) initChecks(snapshot raft.SnapshotMeta) error {
	c, m := &r.checks, r.group.StateMachine
	c.self, c.pointer = wire.CheckReplica{Server: r.shared.identity.Server, Store: r.shared.identity.Store}, snapshot
	if built, ok := m.(statemachine.Built); ok {
		c.build = built.Build()
	}
	if c.build == 0 {
		c.build = r.defaultBuild()
	}
	_, c.hasHasher = m.(statemachine.Hasher)
	varying, ok := m.(statemachine.VaryingResults)
	if c.sumsResults = r.group.CheckInterval >= 0 && !(ok && varying.ResultsVary()); c.sumsResults {
		r.applier.SumResults()
	}
	r.loadSnapshotHashes()
	return r.loadFindings()
}

// defaultBuild returns the hash of this process's code. Replicas without a Server share one build.
func (r *replica) defaultBuild() uint64 {
	if r.shared.options.processBuild == nil {
		return 1
	}
	build, err := r.shared.options.processBuild()
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("%w; the state checks treat this server as a build of its own", err)})
	}
	return build
}

func (r *replica) checkStatus() CheckStatus {
	c := &r.checks
	st := c.status
	st.Build, st.Differences = c.build, slices.Clone(st.Differences)
	st.Quarantined, st.Released, st.Replacing = c.findings.Quarantine != 0, c.findings.Released, c.replacement != nil
	return st
}

// startCheckRequest starts a call of Check, ReleaseQuarantine or ReplaceState.
func (r *replica) startCheckRequest(now time.Duration, o adminRequest) {
	switch o.kind {
	case adminCheck:
		r.queueCheckCall(o)
	case adminRelease:
		r.releaseQuarantine(o.done)
	default:
		r.startReplacement(now, o)
	}
}

// failCheckRequests fails those calls when the replica stops.
func (r *replica) failCheckRequests(why error) {
	r.resetCheckLeader(func() error { return why })
	c := &r.checks
	waiting := slices.Concat(c.record.calls, c.record.nextCalls)
	if c.replacement != nil {
		waiting = append(waiting, c.replacement.done)
	}
	c.record.calls, c.record.nextCalls, c.replacement = nil, nil, nil
	for _, done := range waiting {
		r.answer(done, nil, apply.UnknownError(why))
	}
}

// updateChecks runs in every turn, after the Node's actions and before committed entries are dispatched.
func (r *replica) updateChecks(now time.Duration) {
	c := &r.checks
	if c.term != r.term || c.leaderID != r.leader {
		// The indexes of the former leader's checks may never be committed. The next leader checks its first entry.
		c.term, c.leaderID, c.own, c.askAt, c.askDelay = r.term, r.leader, nil, 0, 0
		r.resetCheckLeader(r.notLeaderError)
	}
	r.updateReplacement(now)
	r.dispatchChecks(now)
	if r.role == raft.RoleLeader {
		r.leadChecks(now)
	} else {
		r.askForCheck(now)
	}
	r.updateQuarantine(now)
}

// receiveCheckNotice handles a notice of another replica.
func (r *replica) receiveCheckNotice(now time.Duration, m *raft.Message, body []byte) error {
	var n wire.CheckNotice
	if err := wire.DecodeClientValue(body, &n); err != nil {
		return err
	}
	from := wire.CheckReplica{Server: m.From, Store: m.FromStore}
	switch {
	case n.Request != nil:
		if m.From == r.leader && n.Request.ID.Term == r.term && r.role != raft.RoleLeader && n.Request.Index != 0 {
			r.handleCheckRequest(now, n.Request)
		}
	case r.role != raft.RoleLeader || !compare.IsMember(r.membership, from):
	case n.Reply != nil:
		r.handleCheckReply(now, from, n.Reply)
	case n.Wanted != nil:
		r.handleCheckWanted(n.Wanted)
	}
	return nil
}

func (r *replica) handleCheckRequest(now time.Duration, request *wire.CheckRequest) {
	reply := wire.CheckReply{ID: request.ID, Seen: len(request.Reports)}
	if compare.ReportOf(request.Reports, r.checks.self) == nil {
		own := r.findOwnCheck(request.ID)
		if own == nil {
			r.joinCheck(now, request) // sends the report once it is ready
		} else if own.dispatched && own.jobs == 0 {
			reply.Report = &own.report
		}
	}
	if len(request.Reports) > 0 {
		r.concludeCheck(request)
		r.noteCompleteCheck(request)
	}
	r.notifyLeader(wire.CheckNotice{Reply: &reply})
}

func (r *replica) notifyLeader(n wire.CheckNotice) {
	if r.leader != 0 {
		r.sendNotice(raft.Member{ID: r.leader}, topicCheck, n) // the local membership may not have the leader's store
	}
}

func (r *replica) findOwnCheck(id wire.CheckID) *ownCheck {
	if k := slices.IndexFunc(r.checks.own, func(own *ownCheck) bool { return own.request.ID == id }); k >= 0 {
		return r.checks.own[k]
	}
	return nil
}

// joinCheck makes the replica stop at the index of a check.
func (r *replica) joinCheck(now time.Duration, request *wire.CheckRequest) {
	c := &r.checks
	own := &ownCheck{request: *request}
	own.request.Reports = nil
	r.forgetCompleteChecks()
	if len(c.own) >= ownChecksMax {
		// A requested check stays, because its caller waits. The leader has fewer of those than the limit.
		k := max(0, slices.IndexFunc(c.own, func(old *ownCheck) bool { return old.request.Action == "" || old.dispatched && old.jobs == 0 }))
		c.own = slices.Delete(c.own, k, k+1)
	}
	c.own = append(c.own, own)
	if request.Action == CheckDismiss {
		r.changeFindings(func(f *compare.Findings) { f.Dismissed, f.Restore = max(f.Dismissed, request.Index), 0 })
	}
	r.dispatchChecks(now)
}

// checkLimit lowers the end of the next apply job, so that the job ends at the index of a check.
func (r *replica) checkLimit(limit raft.Index) raft.Index {
	for _, own := range r.checks.own {
		if !own.dispatched && own.request.Index >= r.nextToApply {
			limit = min(limit, own.request.Index+1)
		}
	}
	return limit
}

// dispatchChecks queues the jobs of the checks whose index was the last entry to be dispatched. It reports the checks
// that the replica cannot make.
func (r *replica) dispatchChecks(now time.Duration) {
	for _, own := range r.checks.own {
		switch index := own.request.Index; {
		case own.dispatched:
			continue
		case r.group.CheckInterval < 0 && own.request.Action == "":
			own.report.Missed = "its automatic checks are turned off"
		case !r.restored || !r.restoring.IsZero() || r.checks.replacement != nil:
			own.report.Missed, own.report.Retry = "its state is being restored", true
		case index+1 < r.nextToApply:
			own.report.Missed, own.report.Retry = "it had already executed later entries", true
		case index+1 == r.nextToApply:
			r.observe(now, own)
		default:
			continue
		}
		own.dispatched = true
		r.sendReportIfReady(now, own)
	}
}

// observe queues the jobs that examine, and perhaps save, the state at the index of a check.
func (r *replica) observe(now time.Duration, own *ownCheck) {
	c, requested := &r.checks, own.request.Action != ""
	hash := own.request.Hash && c.hasHasher
	if hash && !requested && !c.hashes.allows(now, hashForCheck) {
		hash, own.report.HashDeferred = false, true
	}
	purpose := hashForCheck
	if requested {
		purpose = hashOnRequest
	}
	own.jobs++
	r.addObserveJob(hash, purpose, func(now time.Duration, o apply.Observation) {
		own.jobs--
		r.recordObservation(own, o)
		r.sendReportIfReady(now, own)
	})
	if own.request.Action == CheckSave {
		r.saveForComparison(own)
	}
}

func (r *replica) recordObservation(own *ownCheck, o apply.Observation) {
	c, report := &r.checks, &own.report
	if o.Index != own.request.Index { // an installed snapshot has replaced the entries
		report.Missed, report.Retry = "its state is being restored", true
		return
	}
	if o.HashErr != nil {
		report.Missed = o.HashErr.Error()
	}
	own.membership = o.Membership
	report.Hashed, report.StateHash, report.Declared = o.Hashed, o.Hash, o.Declared
	if !c.sumsResults {
		return
	}
	if o.Index > c.marks[len(c.marks)-1].Index {
		if len(c.marks) == checkMarksMax {
			c.marks = slices.Delete(c.marks, 1, 2) // the first one is shared with replicas that started from the same state
		}
		c.marks = append(c.marks, wire.CheckMark{Index: o.Index, Sum: o.ResultSum})
	}
	report.Marks = slices.Clone(c.marks)
}

func (r *replica) sendReportIfReady(now time.Duration, own *ownCheck) {
	c, f, report := &r.checks, &r.checks.findings, &own.report
	if own.jobs > 0 || r.findOwnCheck(own.request.ID) != own {
		return
	}
	report.Replica, report.Build, report.HashWaitNanos = c.self, c.build, int64(max(0, c.hashes.readyAt[hashForCheck]-now))
	report.Dismissed, report.Replaced, report.Restore = f.Dismissed, f.Replaced, f.Restore
	report.Quarantined, report.Released = f.Quarantine != 0, f.Released
	for _, p := range f.Pairs {
		if p.Results.Through != 0 {
			report.Results = append(report.Results, wire.CheckPair{A: p.A, B: p.B, Results: p.Results})
		}
	}
	if own.request.Action == CheckSave && !report.Saved {
		report.SaveError = cmp.Or(report.SaveError, report.Missed)
	}
	reply := wire.CheckReply{ID: own.request.ID, Report: report}
	if r.role == raft.RoleLeader {
		r.handleCheckReply(now, c.self, &reply)
	} else {
		r.notifyLeader(wire.CheckNotice{Reply: &reply})
	}
}

// concludeCheck compares the reports of a check, and quarantines or releases this replica.
func (r *replica) concludeCheck(check *wire.CheckRequest) {
	c := &r.checks
	r.changeFindings(func(f *compare.Findings) {
		f.Compare(check)
		f.DropFormerMembers(r.membership)
	})
	// The leader's copy of this replica's report may describe the state before a restart or a restore.
	own, report := r.findOwnCheck(check.ID), compare.ReportOf(check.Reports, c.self)
	if own == nil || report == nil || own.membership.IsZero() || own.report.StateHash != report.StateHash {
		return
	}
	if check.ID.Compare(c.concluded) > 0 {
		c.concluded, c.status.Index = check.ID, check.Index
		c.status.Checks++
		c.unchecked, c.askAt, c.askDelay = false, 0, 0
	}
	if !report.Hashed || check.ID.Compare(c.decided) < 0 {
		return
	}
	c.decided, c.lastHashed = check.ID, hashedCheck{check.Reports, own.membership}
	if len(compare.ComparedWith(report, check.Reports)) > 1 {
		c.status.StateIndex = check.Index
	}
	r.applyVerdict(compare.VerdictFor(report, check.Reports, own.membership), check.Index)
}

// askForCheck makes a follower ask for a check if its state was restored, or if it has executed entries that no check
// with its report covers. The pauses grow, because the leader may run a version without checks.
func (r *replica) askForCheck(now time.Duration) {
	c, interval := &r.checks, r.group.CheckInterval
	switch {
	case interval < 0 || r.leader == 0 || !r.restored || !c.unchecked && r.applied <= c.status.Index:
	case c.askAt == 0 && !c.unchecked:
		c.askAt = now + 2*interval + r.publishDelay() + r.checkCycle() // the leader's next check normally comes first
	case now >= c.askAt && now < r.checksBeginAt():
		c.askAt = r.nextCheckTime(r.checksBeginAt())
	case c.askAt == 0 && r.nextCheckTime(now) > now:
		c.askAt = r.nextCheckTime(now)
	case now >= c.askAt:
		c.askDelay = min(max(2*c.askDelay, interval+r.publishDelay()), max(interval, checkResendMax))
		c.askAt = now + c.askDelay + r.checkCycle()
		r.notifyLeader(wire.CheckNotice{Wanted: new(wire.CheckWanted)})
	}
}

// restartChecks runs after the state was restored. The replica has not executed the entries before that state, so its
// earlier marks and reports no longer describe it. No apply job is queued, so the sum of results does not change.
func (r *replica) restartChecks(now time.Duration, j *restoreJob) {
	c := &r.checks
	c.marks = []wire.CheckMark{{Index: j.restoredIndex, Sum: r.applier.ResultSum()}}
	c.own = slices.DeleteFunc(c.own, func(own *ownCheck) bool { return own.dispatched && own.jobs == 0 })
	c.unchecked, c.askAt, c.askDelay, c.lastHashed = true, 0, 0, hashedCheck{}
	if j.atStartup {
		r.compareRestoredSnapshot(j)
	} else {
		r.finishInstall(now, j.restoredIndex)
	}
}

// changeFindings calls change, and reports and stores the differences that have begun or ended.
func (r *replica) changeFindings(change func(*compare.Findings)) {
	c, f := &r.checks, &r.checks.findings
	before, old := f.CheckRecord, c.status.Differences
	change(f)
	all := f.Differences(c.self.Server)
	c.status.Differences = all
	changed := !slices.EqualFunc(old, all, func(a, b Difference) bool { return a.Text == b.Text })
	c.record.dirty = c.record.dirty || changed || before.Quarantine != f.Quarantine || before.Released != f.Released ||
		before.Dismissed != f.Dismissed || before.Replaced != f.Replaced
	if !changed {
		return
	}
	for _, kind := range []DifferenceKind{DifferenceState, DifferenceResults, DifferenceRestore} {
		isKind := func(d Difference) bool { return d.Kind == kind }
		k := slices.IndexFunc(all, isKind)
		if k < 0 {
			r.setCheckProblem(string(kind), nil)
			continue
		}
		if !slices.ContainsFunc(old, isKind) {
			c.status.Found++
		}
		if problem := errors.New(all[k].Text); r.setCheckProblem(string(kind), problem) {
			r.emitEvent(Event{Kind: EventDifference, Index: all[k].Last, Err: problem})
		}
	}
	if len(all) == 0 {
		r.emitEvent(Event{Kind: EventDifference})
	}
}

// setCheckProblem sets or removes a problem of this group in the server's status, and reports whether it is new.
func (r *replica) setCheckProblem(topic string, problem error) bool {
	if problem != nil {
		problem = fmt.Errorf("group %d: %w", r.group.ID, problem)
	}
	return r.setProblem(fmt.Sprintf("checks of group %d: %s", r.group.ID, topic), problem)
}
