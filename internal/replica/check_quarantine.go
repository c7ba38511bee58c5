package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A quarantined replica keeps its log, its vote and its state, and executes entries as before. But it serves nothing that
// depends on its state: no reads, results, snapshots or backups. It takes no snapshot, so its log is not compacted.

// quarantine keeps the findings of the state checks, and stops a replica from serving a state that differs from the majority's.
type quarantine struct {
	basePart
	findings    compare.Findings
	record      recordState
	differences []wire.Difference // the unresolved differences, derived from findings
	found       uint64            // the number of differences detected so far

	trustedFrom    atomic.Uint64 // the index below which snapshots may contain a wrong state
	replayFrom     atomic.Uint64 // a copy of findings.ReplayFrom for other goroutines
	replaced       atomic.Uint64 // the highest index at which the checks have shown any replica's state to be replaced
	refusal        error         // why the replica serves nothing; nil while it serves
	purging        bool          // snapshots from before trustedFrom still have to be removed
	snapshotAsker  raft.ServerID // the last server that asked this leader for a snapshot
	snapshotAskAt  time.Duration
	nextProblemsAt time.Duration
}

// recordState tracks the writes of the local record that stores the findings of state checks.
type recordState struct {
	dirty     bool
	writing   bool
	retryAt   time.Duration
	calls     []Completion // calls of ReleaseQuarantine that wait for the running write
	nextCalls []Completion // calls of ReleaseQuarantine that wait for the next write
}

// load restores the quarantine and the differences of the previous process run.
func (q *quarantine) load(*raft.State) error {
	r := q.r
	var stored wire.CheckRecord
	switch err := r.readRecord(wire.CheckRecordName, &stored); {
	case errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, wire.ErrMalformed):
		// Assume that the replica was quarantined, because the record exists only if a state check has found something.
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the findings of earlier state checks are lost: %w", err)})
		stored = wire.CheckRecord{Store: r.checks.self.Store}
		if r.checks.hasHasher {
			stored.Quarantine = max(r.commit, 1)
		}
	case err != nil:
		return fmt.Errorf("server: load group %d: %w", r.group.ID, err)
	case stored.Store != r.checks.self.Store:
		stored = wire.CheckRecord{Store: r.checks.self.Store}
	}
	q.changeFindings(func(f *compare.Findings) { f.CheckRecord = stored })
	q.record.dirty = false
	q.updateRefusal()
	r.checks.reportProblem("split", q.splitProblem())
	if stored.Quarantine != 0 {
		r.emitEvent(Event{Kind: EventQuarantine, Index: stored.Quarantine, Err: q.refusal})
	}
	return nil
}

// storeFindings writes the findings of the state checks to disk if they have changed. The job uses the apply queue,
// because the snapshot queue may be busy for minutes.
func (q *quarantine) storeFindings(now time.Duration) {
	s := &q.record
	isDue := s.dirty && now >= s.retryAt
	mustWrite := isDue || len(s.nextCalls) > 0 // A caller does not wait for the delay after a failed write.
	if s.writing || !mustWrite {
		return
	}
	s.dirty, s.writing, s.calls, s.nextCalls = false, true, s.nextCalls, nil
	q.r.addRecordJob(LaneApply, wire.CheckRecordName, q.findings.CheckRecord, func(now time.Duration, err error) {
		const text = "the findings of the state checks cannot be stored, so a restart would undo their latest change"
		q.r.checks.reportFailure("record", text, err)
		if err != nil {
			s.dirty, s.retryAt = true, now+checkResendMax
			err = fmt.Errorf("%w: %s: %s", wire.ErrUnknown, text, err.Error())
		}
		calls := s.calls
		s.writing, s.calls = false, nil
		for _, done := range calls {
			q.r.answer(done, nil, err)
		}
	})
}

// changeFindings applies change to the findings. It reports new and resolved differences, and marks changed findings to
// be stored.
func (q *quarantine) changeFindings(change func(*compare.Findings)) {
	r, f := q.r, &q.findings
	before, old := f.CheckRecord, q.differences
	change(f)
	all := f.Differences(r.checks.self.Server)
	q.differences = all
	changed := !slices.EqualFunc(old, all, func(a, b wire.Difference) bool { return a.Text == b.Text && a.AcrossBuilds == b.AcrossBuilds })
	q.record.dirty = q.record.dirty || changed || before.Quarantine != f.Quarantine || before.Released != f.Released ||
		before.Dismissed != f.Dismissed || before.Replaced != f.Replaced || before.ReplayFrom != f.ReplayFrom || before.Split != f.Split
	q.replayFrom.Store(uint64(f.ReplayFrom))
	if !changed {
		return
	}
	for _, kind := range []wire.DifferenceKind{wire.DifferenceState, wire.DifferenceResults, wire.DifferenceRestore, wire.DifferenceHidden} {
		isKind := func(d wire.Difference) bool { return d.Kind == kind }
		k := slices.IndexFunc(all, isKind)
		if k < 0 {
			r.checks.setProblem(string(kind), nil)
			continue
		}
		if !slices.ContainsFunc(old, isKind) {
			q.found++
		}
		if problem := errors.New(all[k].Text); r.checks.setProblem(string(kind), problem) {
			r.emitEvent(Event{Kind: EventDifference, Index: all[k].Last, Err: problem})
		}
	}
	if len(all) == 0 {
		r.emitEvent(Event{Kind: EventDifference})
	}
}

// applyVerdict begins or ends the quarantine after the check at index.
func (q *quarantine) applyVerdict(v compare.Verdict, index raft.Index) {
	f := &q.findings
	// A released replica is exempt until a check agrees. Otherwise the next check would undo the release before another
	// voter has fetched the state.
	isKnownToDiffer := f.Quarantine != 0 || f.Released
	switch {
	case v == compare.VerdictMinority && !isKnownToDiffer:
		q.set(index, false)
	case v == compare.VerdictAgrees && isKnownToDiffer:
		if f.Released { // This replica's state may have spread through snapshots.
			q.changeFindings(func(f *compare.Findings) { f.ReplayFrom = max(f.ReplayFrom, index+1) })
		}
		q.distrustSnapshotsBefore(index)
		q.set(0, false)
	}
}

func (q *quarantine) set(index raft.Index, released bool) {
	was := q.findings.Quarantine
	q.changeFindings(func(f *compare.Findings) { f.Quarantine, f.Released = index, released })
	q.updateRefusal()
	if index != 0 {
		q.r.emitEvent(Event{Kind: EventQuarantine, Index: index, Err: q.refusal})
	} else if was != 0 {
		q.r.emitEvent(Event{Kind: EventQuarantine})
	}
}

// release ends the quarantine at an operator's request. The call completes when that is durable.
func (q *quarantine) release(done Completion) {
	if len(q.record.nextCalls) >= adminRequestsMax {
		q.r.answer(done, nil, fmt.Errorf("%w: too many callers are already waiting for the release of this replica", wire.ErrBusy))
		return
	}
	r, stopped := q.r, q.r.findings.record.Finding
	isSealed := r.seals.isInLog() && stopped.Build != 0
	if r.findings.refusal != nil && !isSealed {
		r.answer(done, nil, fmt.Errorf("%w: a release cannot end this quarantine: %s", wire.ErrRejected, r.findings.refusal.Error()))
		return
	}
	r.replacement.cancel(errors.New("an operator has released the replica"))
	if q.findings.Quarantine != 0 || r.findings.refusal != nil {
		q.set(0, true)
		r.findings.show(stopped)
		if r.seals.enabled && r.seals.isInLog() && r.inspection.isLayer {
			r.checks.askForCheckNow() // Its seal gets this replica's state.
		}
	}
	if q.record.dirty || q.record.writing {
		q.record.nextCalls = append(q.record.nextCalls, done)
	} else {
		q.r.answer(done, nil, nil)
	}
}

// updateRefusal updates whether the replica refuses requests. Call it when a quarantine, a stop by a seal or a
// state replacement begins or ends.
func (q *quarantine) updateRefusal() {
	r := q.r
	served, id := q.refusal == nil, r.checks.self.Server
	switch {
	case r.replacement.call != nil:
		q.refusal = fmt.Errorf("%w while its state is replaced with that of server %d", wire.ErrQuarantined, r.replacement.call.from)
	case q.findings.Quarantine != 0:
		q.refusal = fmt.Errorf("%w: the state of server %d differed from the majority's at entry %d; use another server, and run "+
			"`oarlock state replace %d` if the majority is right; if it is not, follow the steps in `oarlock state --help`",
			wire.ErrQuarantined, id, q.findings.Quarantine, id)
	default:
		q.refusal = nil
	}
	r.checks.setProblem("quarantine", q.refusal) // sealFindings lists its own cause.
	q.refusal = cmp.Or(q.refusal, r.findings.refusal)
	r.node.Quarantine(q.refusal != nil)
	if q.refusal == nil {
		r.applier.Refuse(nil)
		r.checks.setProblem("snapshot", nil)
		return
	}
	r.applier.Refuse(fmt.Errorf("%w: %w", wire.ErrBehind, q.refusal))
	if served {
		q.failCalls()
	}
}

// failCalls fails the calls that would get a result from this replica's state. A client with a session gets
// the result of its command from the next leader.
func (q *quarantine) failCalls() {
	q.r.admission.failAll(fmt.Errorf("%w: %w", wire.ErrNoLeader, q.refusal))
	q.r.execution.failCalls(apply.UnknownError(q.refusal))
	q.r.answers.failAll(apply.UnknownError(q.refusal))
	q.r.reads.enterQuarantine()
}

// refuseProposals fails the proposals that reach a quarantined leader, because it must not return results. ErrNoLeader
// makes clients try other servers until one of them has taken over.
func (q *quarantine) refuseProposals(in *Inputs) {
	if n := len(in.proposals) - in.proposalsHandled; q.refusal != nil && q.r.role == raft.RoleLeader && n > 0 {
		q.r.refuseProposals(in, n, fmt.Errorf("%w: %w", wire.ErrNoLeader, q.refusal))
	}
}

// CheckServable returns an error if the snapshot at index must not be sent to another server or put into a backup. It
// is safe for concurrent use. Only the simulators need it.
func (r *Replica) CheckServable(index raft.Index) error {
	if err := r.applier.Refusal(); err != nil {
		return err
	}
	if uint64(index) < r.quarantine.trustedFrom.Load() {
		return fmt.Errorf("the snapshot at %d is from before the end of this server's quarantine; try again after its next snapshot", index)
	}
	return nil
}

// distrustSnapshotsBefore stops serving the snapshots before index and schedules their removal, because they may contain
// a wrong state. Otherwise a restart, a transfer or a backup with history could bring that state back.
func (q *quarantine) distrustSnapshotsBefore(index raft.Index) {
	q.trustedFrom.Store(uint64(index))
	q.purging = true
	if q.r.snapshots.newestIndex < index {
		q.r.snapshots.require()
	}
}

// purgeSnapshots removes the snapshots from before trustedFrom, once the log points to a trusted one.
func (q *quarantine) purgeSnapshots() {
	r := q.r
	from := raft.Index(q.trustedFrom.Load())
	if !q.purging || r.snapshots.pointer.Index < from || !r.restoring.IsZero() {
		return
	}
	pointer, store := r.snapshots.pointer, r.shared.options.Snapshots // copy only after the early return, to avoid an allocation in every turn
	q.purging = false
	r.addJob(&funcJob{
		what: "remove snapshots", lane: LaneSnapshot,
		run: func() error {
			return removeSnapshots(store, pointer.Group, func(meta raft.SnapshotMeta) bool {
				if meta.Index == from && pointer.Index == from {
					// A snapshot of the wrong state can have the same index as the fetched one that has replaced it.
					return !meta.Same(pointer)
				}
				return meta.Index < from
			})
		},
		then: func(_ time.Duration, j *funcJob) {
			if j.failure != nil {
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot remove the snapshots from before entry %d: %w", from, j.failure)})
			}
		},
	})
}

func removeSnapshots(store persistentlog.Snapshots, group raft.GroupID, obsolete func(raft.SnapshotMeta) bool) error {
	list, err := store.List(group)
	for _, meta := range list {
		if obsolete(meta) {
			err = errors.Join(err, store.Remove(meta))
		}
	}
	return err
}

// turn updates the reported problems, refuses snapshot requests during a quarantine, stores changed findings, and
// removes untrusted snapshots.
func (q *quarantine) turn(now time.Duration) {
	hasProblems := q.refusal != nil || len(q.differences) > 0
	if hasProblems && now >= q.nextProblemsAt {
		q.nextProblemsAt = now + q.r.timeoutMin()
		q.changeFindings(func(f *compare.Findings) { f.DropFormerMembers(q.r.withoutWitnesses(q.r.membership)) })
		q.reportWithheldSnapshot(now)
	}
	if q.refusal != nil {
		q.r.snapshots.refuseNextCalls(q.refusal)
	}
	q.storeFindings(now)
	q.purgeSnapshots()
}

// noteReplacements records the replacements that a check shows, so that an archiver learns of them from any server.
func (q *quarantine) noteReplacements(reports []wire.CheckReport) {
	for i := range reports {
		q.noteReplaced(reports[i].Replaced)
	}
}

func (q *quarantine) noteReplaced(index raft.Index) {
	q.replaced.Store(max(q.replaced.Load(), uint64(index)))
}

// noteChosen follows a seal by which an operator has chosen this replica's state. The log may lead to another.
func (q *quarantine) noteChosen(index raft.Index, isReplayed bool) {
	q.changeFindings(func(f *compare.Findings) { f.ReplayFrom = max(f.ReplayFrom, index+1) })
	q.distrustSnapshotsBefore(index)
	if !isReplayed {
		q.set(0, false)
	}
}

// endsAtReplacement reports whether no entry is committed after the latest replacement of a state.
func (q *quarantine) endsAtReplacement() bool {
	commit := q.r.commit
	endsAtOverruledState := q.findings.ReplayFrom == commit+1
	endsAtReplacedState := commit != 0 && q.replaced.Load() == uint64(commit) // Zero means that no state was replaced.
	return endsAtOverruledState || endsAtReplacedState
}

// appendAfterReplacement makes the leader of an idle group append an entry. Until then, the discarded state and
// the new one have the same index, so an archive cannot tell them apart.
func (q *quarantine) appendAfterReplacement(now time.Duration) {
	r := q.r
	if r.role == raft.RoleLeader && q.endsAtReplacement() && r.node.Status().Next == r.commit+1 {
		// After a refusal, a later turn tries again, or a new leader appends its own entry.
		_, _ = r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(wire.WallTimeBytes))
	}
}

func (q *quarantine) deadline() time.Duration { return q.r.quiet.whileQuiet(q.record.retryAt) }

// hasOpenWork keeps a quarantined leader awake, so that it can transfer leadership. It also wakes a leader for
// appendAfterReplacement.
func (q *quarantine) hasOpenWork() bool {
	if q.r.role != raft.RoleLeader {
		return false
	}
	return q.refusal != nil || q.endsAtReplacement()
}

func (q *quarantine) addStatus(st *GroupStatus) {
	st.Checks.Differences, st.Checks.Found = slices.Clone(q.differences), q.found
	st.Checks.Quarantined, st.Checks.Released = q.findings.Quarantine != 0 || q.r.findings.refusal != nil, q.findings.Released
}

func (q *quarantine) stop(why error) {
	for _, done := range slices.Concat(q.record.calls, q.record.nextCalls) {
		q.r.answer(done, nil, apply.UnknownError(why))
	}
	q.record.calls, q.record.nextCalls = nil, nil
}

// noteMessage records the sender of a request for a snapshot.
func (q *quarantine) noteMessage(now time.Duration, m *raft.Message) {
	if m.WantSnapshot {
		q.snapshotAsker, q.snapshotAskAt = m.From, now
	}
}

// reportWithheldSnapshot reports a quarantined leader whose snapshot another server needs. If that server is the only
// other voter that is running, the group is unavailable until an operator intervenes.
func (q *quarantine) reportWithheldSnapshot(now time.Duration) {
	r := q.r
	var waiting []raft.ServerID
	if q.refusal != nil && r.findings.refusal == nil && r.role == raft.RoleLeader { // A finding has its own advice.
		for _, p := range r.node.Status().Progress {
			asked := p.ID == q.snapshotAsker && now-q.snapshotAskAt < r.timeoutMax()
			isBehindAndReachable := p.State == raft.ProgressSnapshot && p.Silent < r.timeoutMax()
			if asked || isBehindAndReachable {
				waiting = append(waiting, p.ID)
			}
		}
	}
	var problem error
	if len(waiting) > 0 {
		problem = fmt.Errorf("the snapshot of this quarantined leader is needed by %s: start another voter that has the log, "+
			"or run `oarlock state release %d` to continue with this server's state", wire.NameServers(waiting), r.checks.self.Server)
	}
	r.checks.reportProblem("snapshot", problem)
}
