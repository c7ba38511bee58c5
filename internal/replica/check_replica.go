package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// stateChecks performs state checks on each replica. It pauses execution at the check's index, reports the state at that
// index, and compares the reports of all replicas.
type stateChecks struct {
	basePart
	self        wire.CheckReplica
	build       uint64
	hasHasher   bool
	sumsResults bool

	term     raft.Term // the term and the leader of the checks listed in own
	leaderID raft.ServerID
	own      []*ownCheck      // this replica's progress in the latest checks, oldest first
	marks    []wire.CheckMark // checksums of command results: at the restored state, then at the latest checks

	count      uint64       // the number of checks in which this replica has taken part
	concluded  wire.CheckID // the latest check in which this replica has taken part
	index      raft.Index   // the log index of the latest concluded check
	sealedAt   raft.Index   // the entry of the latest seal that has directly followed its check
	decided    wire.CheckID // the latest check that decided whether to quarantine this replica
	lastHashed hashedCheck
	stateIndex raft.Index // the latest index at which the state was compared with another replica's

	unchecked  bool // the state was restored, and no check has followed
	loadedAt   time.Duration
	reopenedAt time.Duration // like loadedAt, but zero if the group was new on this server
	askAt      time.Duration
	askDelay   time.Duration
}

// ownCheck tracks this replica's progress in one state check.
type ownCheck struct {
	request    wire.CheckRequest // the leader's request, with Reports cleared
	dispatched bool              // true once the check's jobs are queued, or the replica has skipped the check
	jobs       int               // the number of unfinished jobs; the report is ready when they have finished
	report     wire.CheckReport
	membership raft.Membership // the full members at the check's index
	complete   bool            // the reports of all members were compared
}

// hasReport reports whether this replica's report is ready.
func (own *ownCheck) hasReport() bool { return own.dispatched && own.jobs == 0 }

// hashedCheck is the latest check that has compared this replica's state hash.
type hashedCheck struct {
	reports    []wire.CheckReport
	membership raft.Membership
}

const (
	// ownChecksMax limits the checks that a replica remembers, including those whose index it has not reached.
	ownChecksMax = 2 * checkRoundsMax
	// checkMarksMax is the maximum number of result checksums (marks) in a report. It is above two, so that a later check
	// can still compare the results if a report is lost.
	checkMarksMax = 8
)

// load determines what the state checks can compare for this state machine: state hashes, command results, or both.
func (c *stateChecks) load(stored *raft.State) error {
	r := c.r
	m := r.group.StateMachine
	c.self = wire.CheckReplica{Server: r.shared.identity.Server, Store: r.shared.identity.Store}
	c.loadedAt = r.now
	if !stored.Birth.IsZero() {
		c.reopenedAt = r.now
	}
	if built, ok := m.(statemachine.Built); ok {
		c.build = built.Build()
	}
	if c.build == 0 {
		c.build = c.defaultBuild()
	}
	_, c.hasHasher = m.(statemachine.Hasher)
	varying, ok := m.(statemachine.VaryingResults)
	if c.sumsResults = r.group.CheckInterval >= 0 && !(ok && varying.ResultsVary()); c.sumsResults {
		r.applier.SumResults()
	}
	return nil
}

// defaultBuild returns the hash of this process's code. It returns a constant if the replica runs without a Server.
func (c *stateChecks) defaultBuild() uint64 {
	if c.r.shared.options.ProcessBuild == nil {
		return 1
	}
	build, err := c.r.shared.options.ProcessBuild()
	if err != nil {
		c.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("%w; the state checks treat this server as a build of its own", err)})
	}
	return build
}

// turn starts the checks whose index the replica has reached, and asks the leader for a new check if one is due.
func (c *stateChecks) turn(now time.Duration) {
	r := c.r
	if c.term != r.term || c.leaderID != r.leader {
		// Drop the former leader's checks, because their indexes may never be committed. The new leader will start a check of
		// its own.
		c.term, c.leaderID, c.own, c.askAt, c.askDelay = r.term, r.leader, nil, 0, 0
		r.checkLeader.reset(r.notLeaderError)
	}
	c.dispatch(now)
	if r.role != raft.RoleLeader {
		c.askForCheck(now)
	}
}

func (c *stateChecks) deadline() time.Duration { return c.r.quiet.whileQuiet(c.askAt) }

func (c *stateChecks) addStatus(st *GroupStatus) {
	st.Checks.Build, st.Checks.Checks, st.Checks.Index, st.Checks.StateIndex = c.build, c.count, c.index, c.stateIndex
}

// receiveNotice handles a message about state checks from another replica.
func (c *stateChecks) receiveNotice(now time.Duration, m *raft.Message, body []byte) error {
	r := c.r
	var n wire.CheckNotice
	if err := wire.DecodeClientValue(body, &n); err != nil {
		return err
	}
	from := wire.CheckReplica{Server: m.From, Store: m.FromStore}
	switch {
	case n.Request != nil:
		// The index of a former leader's check may never be committed.
		isFromCurrentLeader := m.From == r.leader && n.Request.ID.Term == r.term
		if isFromCurrentLeader && r.role != raft.RoleLeader && n.Request.Index != 0 {
			c.handleRequest(now, n.Request)
		}
	case r.role != raft.RoleLeader || !compare.IsMember(r.membership, from):
	case n.Reply != nil:
		r.checkLeader.handleReply(now, from, n.Reply)
	case n.Wanted != nil:
		r.checkLeader.handleWanted(n.Wanted)
		r.answers.noteWanted(SenderOf(m), n.Wanted)
	}
	return nil
}

func (c *stateChecks) handleRequest(now time.Duration, request *wire.CheckRequest) {
	reply := wire.CheckReply{ID: request.ID, Seen: len(request.Reports), Sealed: c.r.seals.own.Sealed, Hashing: c.r.hashes.isHashing(now)}
	if compare.ReportOf(request.Reports, c.self) == nil {
		own := c.findOwn(request.ID)
		if own == nil {
			c.join(now, request) // sends the report once it is ready
		} else if own.hasReport() {
			reply.Report = &own.report
		}
	}
	if len(request.Reports) > 0 {
		c.conclude(request)
		c.noteComplete(request)
	}
	c.notifyLeader(wire.CheckNotice{Reply: &reply})
}

func (c *stateChecks) notifyLeader(n wire.CheckNotice) {
	if c.r.leader != 0 {
		c.r.sendNotice(raft.Member{ID: c.r.leader}, topicCheck, n) // omit the store id, which may be missing from the local membership
	}
}

func (c *stateChecks) findOwn(id wire.CheckID) *ownCheck {
	if k := slices.IndexFunc(c.own, func(own *ownCheck) bool { return own.request.ID == id }); k >= 0 {
		return c.own[k]
	}
	return nil
}

// join registers a state check, so that the replica pauses execution at the check's index and reports its state.
func (c *stateChecks) join(now time.Duration, request *wire.CheckRequest) {
	own := &ownCheck{request: *request}
	own.request.Reports = nil
	c.forgetComplete()
	if len(c.own) >= ownChecksMax {
		// Evict an automatic or finished check, rather than one for which a caller is waiting. The leader runs fewer than
		// ownChecksMax requested checks at a time.
		isEvictable := func(old *ownCheck) bool { return old.request.Action == "" || old.hasReport() }
		k := max(0, slices.IndexFunc(c.own, isEvictable))
		c.own = slices.Delete(c.own, k, k+1)
	}
	c.own = append(c.own, own)
	if request.Action == wire.CheckDismiss {
		c.r.quarantine.changeFindings(func(f *compare.Findings) { f.Dismissed, f.Restore = max(f.Dismissed, request.Index), 0 })
		c.r.quarantine.setSplit(0)
		c.r.findings.dismiss()
		c.r.panics.dismiss(request.Index)
		c.r.upgrades.readiness.dismiss()
	}
	c.dispatch(now)
}

// applyLimit lowers the end of the next apply job, so that the job ends at the index of a check.
func (c *stateChecks) applyLimit(limit raft.Index) raft.Index {
	for _, own := range c.own {
		if !own.dispatched && own.request.Index >= c.r.nextToApply {
			limit = min(limit, own.request.Index+1)
		}
	}
	return limit
}

// dispatch queues the jobs of each check whose index is the last entry passed to the apply queue. If the replica cannot
// take part in a check, dispatch reports the reason to the leader.
func (c *stateChecks) dispatch(now time.Duration) {
	r := c.r
	for _, own := range c.own {
		switch index := own.request.Index; {
		case own.dispatched:
			continue
		case r.witness.on: // It receives the reports only to learn of a discarded state.
			own.report.Missed = "it is a witness"
		case r.group.CheckInterval < 0 && own.request.Action == "":
			own.report.Missed = "its automatic checks are turned off"
		case !r.hasState() || r.replacement.call != nil:
			own.report.Missed, own.report.Retry = "its state is being restored", true
		case r.seals.hashedAt == index && own.request.Hash && own.request.Action != wire.CheckSave: // The entry came before the request.
			if r.seals.lastHashed() != index {
				continue
			}
			c.recordObservation(own, *r.seals.hashed)
		case !own.request.HashSnapshot && r.seals.isSuperseded(index): // No caller waits for this report.
			own.report.Missed, own.report.HashDeferred = "a later check has begun", true
		case index+1 < r.nextToApply:
			own.report.Missed, own.report.Retry = "it had already executed later entries", true
		case index+1 == r.nextToApply:
			c.observe(now, own)
		case r.role != raft.RoleLeader && r.node.Status().LostLog: // It never reaches the index.
			own.report.Missed = "it has lost log entries"
		default:
			continue
		}
		own.dispatched = true
		c.sendReportIfReady(now, own)
	}
}

// observe queues the jobs that examine, and perhaps save, the state at the index of a check.
func (c *stateChecks) observe(now time.Duration, own *ownCheck) {
	requested := own.request.Action != ""
	hash := own.request.Hash && c.hasHasher
	isInLog := hash && c.r.seals.isCheck(own.request.Index)
	isAllowed := requested || c.r.hashes.allows(now, hashForCheck)
	if isInLog && !own.request.HashSnapshot { // The leader has kept the budget, and the seal needs this hash.
		isAllowed = c.r.seals.mayHash()
	}
	if hash && !isAllowed {
		hash, own.report.HashDeferred = false, true
	}
	purpose := hashForCheck
	if requested {
		purpose = hashOnRequest
	}
	own.jobs++
	finish := func(now time.Duration, o apply.Observation) {
		c.recordObservation(own, o)
		own.jobs--
		c.sendReportIfReady(now, own)
	}
	if hash && isInLog {
		c.r.seals.hash(purpose, finish)
	} else {
		c.r.hashes.addObserveJob(hash, purpose, finish)
	}
	c.examineSnapshot(own)
}

func (c *stateChecks) recordObservation(own *ownCheck, o apply.Observation) {
	report := &own.report
	if o.Index != own.request.Index { // an installed snapshot has replaced the entries
		report.Missed, report.Retry = "its state is being restored", true
		return
	}
	if o.HashErr != nil {
		report.Missed = o.HashErr.Error()
	}
	own.membership = c.r.withoutWitnesses(o.Membership)
	report.Hashed, report.StateHash, report.Declared = o.Hashed, o.Hash, o.Declared
	report.AttributeHash, report.Hidden, report.PlainHash = o.AttributeHash, o.Hidden, o.Plain
	c.r.seals.addToReport(report, &o)
	if own.request.Action != "" {
		report.Unchecked = unhashedNotes(c.r.applier.Inspection().Unhashed)
		if entries := c.r.findings.unconfirmed; entries != "" {
			report.Unchecked = append(report.Unchecked, fmt.Sprintf("on server %d, %s", c.self.Server, entries))
		}
	}
	if !c.sumsResults {
		return
	}
	if o.Index > c.marks[len(c.marks)-1].Index {
		if len(c.marks) == checkMarksMax {
			c.marks = slices.Delete(c.marks, 1, 2) // keep marks[0], which replicas restored from the same state also have
		}
		c.marks = append(c.marks, wire.CheckMark{Index: o.Index, Sum: o.ResultSum})
	}
	report.Marks = slices.Clone(c.marks)
}

func (c *stateChecks) sendReportIfReady(now time.Duration, own *ownCheck) {
	r := c.r
	f, report := r.quarantine.findings, &own.report
	if own.jobs > 0 || c.findOwn(own.request.ID) != own {
		return
	}
	report.Replica, report.Build, report.HashWaitNanos = c.self, c.build, int64(max(0, r.hashes.readyAt[hashForCheck]-now))
	report.Dismissed, report.Replaced, report.Restore = f.Dismissed, f.Replaced, f.Restore
	report.Quarantined, report.Released, report.ReplayFrom = f.Quarantine != 0, f.Released, f.ReplayFrom
	report.Rejected = r.findings.rejectedBuild()
	report.Quarantined = report.Quarantined || r.findings.refusal != nil && report.Rejected == 0
	for _, p := range f.Pairs {
		if p.Results.Through != 0 {
			report.Results = append(report.Results, wire.CheckPair{A: p.A, B: p.B, Results: p.Results})
		}
	}
	if own.request.Action == wire.CheckSave && !report.Saved {
		report.SaveError = cmp.Or(report.SaveError, report.Missed)
	}
	reply := wire.CheckReply{ID: own.request.ID, Report: report}
	if r.role == raft.RoleLeader {
		r.checkLeader.handleReply(now, c.self, &reply)
	} else {
		c.notifyLeader(wire.CheckNotice{Reply: &reply})
	}
}

// conclude compares the reports of a check, and quarantines or releases this replica.
func (c *stateChecks) conclude(check *wire.CheckRequest) {
	c.r.quarantine.changeFindings(func(f *compare.Findings) {
		f.Compare(check)
		f.DropFormerMembers(c.r.withoutWitnesses(c.r.membership))
	})
	c.r.quarantine.noteReplacements(check.Reports)
	own, report := c.findOwn(check.ID), compare.ReportOf(check.Reports, c.self)
	if own == nil || report == nil {
		return
	}
	hasObservedState := !own.membership.IsZero()
	// The leader's copy of this replica's report may describe the state before a restart or a restore.
	isCopyCurrent := own.report.StateHash == report.StateHash
	if !hasObservedState || !isCopyCurrent {
		return
	}
	if check.ID.Compare(c.concluded) > 0 {
		c.concluded, c.index = check.ID, check.Index
		c.count++
		c.unchecked, c.askAt, c.askDelay = false, 0, 0
	}
	if check.ID.Compare(c.decided) >= 0 {
		c.r.upgrades.noteCheck(check, own.membership)
		if !c.r.applier.Program().Declared() {
			c.r.upgrades.readiness.compareBuilds(report, check.Reports)
		}
	}
	if !report.Hashed || check.ID.Compare(c.decided) < 0 {
		return
	}
	c.decided, c.lastHashed = check.ID, hashedCheck{check.Reports, own.membership}
	if len(compare.ComparedWith(report, check.Reports)) > 1 {
		c.stateIndex = check.Index
	}
	if c.r.inspection.isLayer {
		c.r.inspection.compareAttributes(report, check.Reports)
	}
	c.r.answers.noteCheck(check.Reports)
	c.r.findings.shareDismissal(check.Reports)
	c.r.seals.local.conclude(check, &own.report)
	if c.r.findings.rejectedBuild() == 0 { // A stored quarantine would outlast the faulty build.
		c.r.quarantine.applyVerdict(compare.VerdictFor(report, check.Reports, own.membership), check.Index)
		c.r.quarantine.judgeSplit(check, own.membership)
	}
}

// noteSealed follows the execution of a seal for the check at index. A caller of that check waits for this.
func (c *stateChecks) noteSealed(index raft.Index) {
	r := c.r
	if r.applied == index+1 { // A seal causes no check.
		c.sealedAt = r.applied
	}
	for _, own := range c.own {
		if own.request.Index == index && own.request.Action != "" && r.role != raft.RoleLeader {
			c.notifyLeader(wire.CheckNotice{Reply: &wire.CheckReply{ID: own.request.ID, Sealed: index}})
		}
	}
}

// awaitsCommit reports whether a requested check waits for its entry, or for that of its seal.
func (c *stateChecks) awaitsCommit() bool {
	r := c.r
	isUncommitted := len(r.seals.marks) > 0 && r.seals.marks[len(r.seals.marks)-1].Index > r.commit
	return isUncommitted && len(c.own) > 0 && c.own[len(c.own)-1].request.Action != ""
}

// noteComplete marks a check as complete if the replica has compared the reports of all members.
func (c *stateChecks) noteComplete(request *wire.CheckRequest) {
	isAutomatic := request.Action == ""
	if own := c.findOwn(request.ID); own != nil && own.hasReport() && isAutomatic {
		own.complete = !slices.ContainsFunc(c.r.membership.Members(), func(m raft.Member) bool {
			return compare.ReportOf(request.Reports, compare.ReplicaOf(m)) == nil
		})
	}
}

// forgetComplete drops the checks for which all reports have arrived, if the server has several groups. Keeping them
// costs memory and slows every turn, which adds up over many groups.
func (c *stateChecks) forgetComplete() {
	if !c.r.shared.logBudget.several.Load() {
		return
	}
	c.own = slices.DeleteFunc(c.own, func(own *ownCheck) bool { return own.complete })
	c.r.checkLeader.forgetComplete()
}

// askForCheck asks the leader for a state check if this follower has restored its state or executed entries since its
// last check. It repeats the request at growing intervals, because a request may be lost, or the leader's checks may be turned off.
func (c *stateChecks) askForCheck(now time.Duration) {
	r := c.r
	interval := r.group.CheckInterval
	mayAsk := interval >= 0 && r.leader != 0 && r.restored
	needsCheck := c.unchecked || r.applied > max(c.index, c.sealedAt)
	switch {
	case !mayAsk || !needsCheck:
	case c.askAt == 0 && !c.unchecked:
		c.askAt = now + 2*interval + c.publishDelay() + c.cycle() // the leader's next check normally comes first
	case now >= c.askAt && now < c.beginAt():
		c.askAt = c.nextTime(c.beginAt())
	case c.askAt == 0 && c.nextTime(now) > now:
		c.askAt = c.nextTime(now)
	case now >= c.askAt:
		c.askDelay = min(max(2*c.askDelay, interval+c.publishDelay()), max(interval, checkResendMax))
		c.askAt = now + c.askDelay + c.cycle()
		c.notifyLeader(wire.CheckNotice{Wanted: new(wire.CheckWanted)})
	}
}

// askForCheckNow asks the leader for a check that no time budget delays.
func (c *stateChecks) askForCheckNow() { c.askLeader(&wire.CheckWanted{Now: true}) }

func (c *stateChecks) askLeader(wanted *wire.CheckWanted) {
	if c.r.role == raft.RoleLeader {
		c.r.checkLeader.handleWanted(wanted)
	} else {
		c.notifyLeader(wire.CheckNotice{Wanted: wanted})
	}
}

// restart discards the replica's result checksums (marks) and finished reports after a restore, because they describe the
// previous state. It can safely read the sum of results, because no apply job is queued.
func (c *stateChecks) restart(now time.Duration, j *RestoreJob) {
	c.marks = []wire.CheckMark{{Index: j.restoredIndex, Sum: c.r.applier.ResultSum()}}
	c.own = slices.DeleteFunc(c.own, (*ownCheck).hasReport)
	c.unchecked, c.askAt, c.askDelay, c.lastHashed = true, 0, 0, hashedCheck{}
	c.r.hashes.noteRestore()
	c.r.seals.restart(j)
	c.r.upgrades.readiness.noteRestore()
	if j.atStartup {
		c.r.hashes.compareRestoredSnapshot(j)
	} else {
		c.r.replacement.finishInstall(now, j.restoredIndex)
	}
	c.r.hashes.measureAfterRestore(j.stored.Snapshot)
}

// setProblem sets or removes a problem of this group in the server's status, and reports whether it is new.
func (c *stateChecks) setProblem(topic string, problem error) bool {
	if problem != nil {
		problem = fmt.Errorf("group %d: %w", c.r.group.ID, problem)
	}
	return c.r.setProblem(fmt.Sprintf("checks of group %d: %s", c.r.group.ID, topic), problem)
}

// reportProblem is like setProblem, but also logs a new problem.
func (c *stateChecks) reportProblem(topic string, problem error) {
	if c.setProblem(topic, problem) {
		c.r.emitEvent(Event{Kind: EventProblem, Err: problem})
	}
}

// reportNote shows in Status.Notes what was not checked, or removes the note if text is empty. The status and the log show
// a text that many groups have once.
func (c *stateChecks) reportNote(topic, text string) {
	var note error
	if text != "" {
		note = errors.New(text)
	}
	c.setNote(topic, note)
}

// setNote is like reportNote, for a note that may have a kind.
func (c *stateChecks) setNote(topic string, note error) {
	r := c.r
	if note != nil && !r.shared.Notes.hasMessage(note.Error()) {
		r.emitEvent(Event{Kind: EventProblem, Err: note})
	}
	r.shared.Notes.SetForGroup(r.group.ID, fmt.Sprintf("checks of group %d: %s", r.group.ID, topic), note)
}

// reportFailure sets a problem and logs its cause, or removes the problem if cause is nil. The status omits the
// cause, which may change with every attempt.
func (c *stateChecks) reportFailure(topic, text string, cause error) {
	if cause == nil {
		c.setProblem(topic, nil)
	} else if c.setProblem(topic, errors.New(text+"; the log has the cause")) {
		c.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("%s: %w", text, cause)})
	}
}
