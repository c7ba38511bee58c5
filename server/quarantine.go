package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// A quarantined replica keeps its log, its vote and its state, and executes entries as before. Nothing that depends on
// its state leaves it: no read, no result, no snapshot and no backup. It takes no snapshot, so its log is not compacted.

// quarantineState is the part of checkState that is not stored.
type quarantineState struct {
	refusal        error         // why the replica serves nothing; nil while it serves
	purging        bool          // snapshots from before trustedFrom still have to be removed
	snapshotAsker  raft.ServerID // the last server that asked this leader for a snapshot
	snapshotAskAt  time.Duration
	nextProblemsAt time.Duration
}

// recordState tracks the local record of the findings.
type recordState struct {
	dirty     bool
	writing   bool
	retryAt   time.Duration
	calls     []Completion // calls of ReleaseQuarantine that wait for the running write
	nextCalls []Completion // calls that wait for the next one
}

// loadFindings restores the quarantine and the differences of the previous process run.
func (r *replica) loadFindings() error {
	c := &r.checks
	var stored wire.CheckRecord
	switch err := r.readRecord(wire.CheckRecordName, &stored); {
	case errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, ErrMalformed):
		// The record exists only if a check has found something, so the replica may have been quarantined.
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the findings of earlier state checks are lost: %w", err)})
		stored = wire.CheckRecord{Store: c.self.Store}
		if c.hasHasher {
			stored.Quarantine = max(r.commit, 1)
		}
	case err != nil:
		return fmt.Errorf("server: load group %d: %w", r.group.ID, err)
	case stored.Store != c.self.Store:
		stored = wire.CheckRecord{Store: c.self.Store}
	}
	r.changeFindings(func(f *compare.Findings) { f.CheckRecord = stored })
	c.record.dirty = false
	r.updateRefusal()
	if stored.Quarantine != 0 {
		r.emitEvent(Event{Kind: EventQuarantine, Index: stored.Quarantine, Err: c.refusal})
	}
	return nil
}

// storeFindings writes the record if it has changed. The job uses the apply queue, because the snapshot queue may be
// busy for minutes.
func (r *replica) storeFindings(now time.Duration) {
	s := &r.checks.record
	if s.writing || len(s.nextCalls) == 0 && (!s.dirty || now < s.retryAt) {
		return
	}
	s.dirty, s.writing, s.calls, s.nextCalls = false, true, s.nextCalls, nil
	r.addRecordJob(queueApply, wire.CheckRecordName, r.checks.findings.CheckRecord, func(now time.Duration, err error) {
		const text = "the findings of the state checks cannot be stored, so a restart would undo their latest change"
		r.reportCheckFailure("record", text, err)
		if err != nil {
			s.dirty, s.retryAt = true, now+checkResendMax
			err = fmt.Errorf("%w: %s: %s", ErrUnknown, text, err.Error())
		}
		calls := s.calls
		s.writing, s.calls = false, nil
		for _, done := range calls {
			r.answer(done, nil, err)
		}
	})
}

// applyVerdict begins or ends the quarantine after the check at index.
func (r *replica) applyVerdict(v compare.Verdict, index raft.Index) {
	switch f := &r.checks.findings; {
	case v == compare.VerdictMinority && f.Quarantine == 0 && !f.Released:
		r.setQuarantine(index, false)
	case v == compare.VerdictAgrees && (f.Quarantine != 0 || f.Released):
		r.distrustSnapshotsBefore(index)
		r.setQuarantine(0, false)
	}
}

func (r *replica) setQuarantine(index raft.Index, released bool) {
	was := r.checks.findings.Quarantine
	r.changeFindings(func(f *compare.Findings) { f.Quarantine, f.Released = index, released })
	r.updateRefusal()
	if index != 0 {
		r.emitEvent(Event{Kind: EventQuarantine, Index: index, Err: r.checks.refusal})
	} else if was != 0 {
		r.emitEvent(Event{Kind: EventQuarantine})
	}
}

// releaseQuarantine ends the quarantine at an operator's request. The call completes when that is durable.
func (r *replica) releaseQuarantine(done Completion) {
	c := &r.checks
	if len(c.record.nextCalls) >= adminRequestsMax {
		r.answer(done, nil, fmt.Errorf("%w: too many callers are already waiting for the release of this replica", ErrBusy))
		return
	}
	if c.replacement != nil {
		c.replacement.abort = errors.New("an operator has released the replica")
	}
	if c.findings.Quarantine != 0 {
		r.setQuarantine(0, true)
	}
	if c.record.dirty || c.record.writing {
		c.record.nextCalls = append(c.record.nextCalls, done)
	} else {
		r.answer(done, nil, nil)
	}
}

// updateRefusal makes the replica refuse or serve, after its quarantine or a replacement has begun or ended.
func (r *replica) updateRefusal() {
	c := &r.checks
	served, id := c.refusal == nil, c.self.Server
	switch {
	case c.replacement != nil:
		c.refusal = fmt.Errorf("%w while its state is replaced with that of server %d", ErrQuarantined, c.replacement.from)
	case c.findings.Quarantine != 0:
		c.refusal = fmt.Errorf("%w: the state of server %d differed from the majority's at entry %d; use another server, and run "+
			"`oarlock state replace %d` if the majority is right; if it is not, follow the steps in `oarlock state --help`",
			ErrQuarantined, id, c.findings.Quarantine, id)
	default:
		c.refusal = nil
	}
	r.setCheckProblem("quarantine", c.refusal)
	r.node.Quarantine(c.refusal != nil)
	if c.refusal == nil {
		r.applier.Refuse(nil)
		r.setCheckProblem("snapshot", nil)
		return
	}
	r.applier.Refuse(fmt.Errorf("%w: %w", ErrBehind, c.refusal))
	if served {
		r.failCallsInQuarantine()
	}
}

// failCallsInQuarantine fails the calls that would get a result from this replica's state. A client with a session gets
// the result of its command from the next leader.
func (r *replica) failCallsInQuarantine() {
	r.failAdmission(fmt.Errorf("%w: %w", ErrNoLeader, r.checks.refusal))
	unknown := fmt.Errorf("%w: %w", ErrUnknown, r.checks.refusal)
	for _, j := range r.backlog.applies {
		for i := range j.batch.Waiters {
			r.answer(&j.batch.Waiters[i], nil, unknown)
		}
	}
	for _, w := range slices.Concat(r.waiters[r.waitersHead:], r.newWaiters) {
		r.answer(w.Done, nil, unknown)
	}
	r.waiters, r.waitersHead, r.newWaiters = nil, 0, nil
	for _, j := range r.backlog.queries {
		for i := range j.allQueries {
			if q := &j.allQueries[i]; q.readsState() && claimAnswer(&q.claimed) {
				r.answer(q.done, nil, r.applier.Refusal())
			}
		}
	}
	for i := range r.confirmedReads {
		r.refuseReadsInQuarantine(&r.confirmedReads[i])
	}
}

// readsState reports whether a read depends on the state. A barrier does, because its caller then reads the state
// machine itself. The barrier of Members does not.
func (q *query) readsState() bool {
	_, members := q.done.(membersCompletion)
	return !members
}

// refuseReadsInQuarantine removes from a batch, and fails, the reads that a quarantined replica must not serve.
func (r *replica) refuseReadsInQuarantine(b *readBatch) {
	if r.checks.refusal == nil {
		return
	}
	b.queries = slices.DeleteFunc(b.queries, func(q query) bool {
		if q.readsState() {
			b.bytes -= q.size()
			r.addReadBytes(-q.size())
			r.answer(q.done, nil, r.applier.Refusal())
		}
		return q.readsState()
	})
}

// refuseProposalsInQuarantine fails the proposals that reach a quarantined leader, which could give no results.
// ErrNoLeader makes clients try other servers until one of them has taken over.
func (r *replica) refuseProposalsInQuarantine(in *inputs) {
	if n := len(in.proposals) - in.proposalsHandled; r.checks.refusal != nil && r.role == raft.RoleLeader && n > 0 {
		r.refuseProposals(in, n, fmt.Errorf("%w: %w", ErrNoLeader, r.checks.refusal))
	}
}

// holdsSnapshots reports whether no snapshot may start now. A state machine never has two open snapshots, so a saved
// state delays the next one.
func (r *replica) holdsSnapshots() bool { return r.checks.refusal != nil || r.checks.saving }

// CheckServable returns an error if the snapshot at index must not be sent to another server or put into a backup. It is
// safe for concurrent use. Only programs that drive a replica directly need this method.
func (r *replica) CheckServable(index raft.Index) error {
	if err := r.applier.Refusal(); err != nil {
		return err
	}
	if uint64(index) < r.checks.trustedFrom.Load() {
		return fmt.Errorf("the snapshot at %d is from before the end of this server's quarantine; try again after its next snapshot", index)
	}
	return nil
}

// distrustSnapshotsBefore retires the snapshots that may contain the wrong state. Otherwise a restart, a transfer or a
// backup with history could bring that state back.
func (r *replica) distrustSnapshotsBefore(index raft.Index) {
	r.checks.trustedFrom.Store(uint64(index))
	r.checks.purging = true
	r.snapshot.wanted = r.snapshot.wanted || r.snapshot.newestIndex < index
}

// purgeSnapshots removes those snapshots, once the log points to a good one.
func (r *replica) purgeSnapshots() {
	c := &r.checks
	from := raft.Index(c.trustedFrom.Load())
	if !c.purging || c.pointer.Index < from || !r.restoring.IsZero() {
		return
	}
	pointer, store := c.pointer, r.shared.options.Snapshots // the copy is allocated, so not in every turn
	c.purging = false
	r.addJob(&funcJob{
		what: "remove snapshots", lane: queueSnapshot,
		run: func() error {
			return removeSnapshots(store, pointer.Group, func(meta raft.SnapshotMeta) bool {
				return meta.Index < from || meta.Index == from && pointer.Index == from && !meta.Same(pointer)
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

// updateQuarantine does the work of a turn that follows from the findings.
func (r *replica) updateQuarantine(now time.Duration) {
	c := &r.checks
	if (c.refusal != nil || len(c.status.Differences) > 0) && now >= c.nextProblemsAt {
		c.nextProblemsAt = now + r.group.ElectionTimeoutMin
		r.changeFindings(func(f *compare.Findings) { f.DropFormerMembers(r.membership) })
		r.reportWithheldSnapshot(now)
	}
	if s := &r.snapshot; c.refusal != nil && len(s.nextCalls) > 0 {
		calls := s.nextCalls
		s.nextCalls = nil
		for _, done := range calls {
			r.answer(done, nil, fmt.Errorf("%w: %w", ErrSnapshot, c.refusal))
		}
	}
	r.storeFindings(now)
	r.purgeSnapshots()
}

// reportWithheldSnapshot reports a quarantined leader whose snapshot another server needs. If that server is the only
// other voter that is running, the group is unavailable until an operator decides.
func (r *replica) reportWithheldSnapshot(now time.Duration) {
	c := &r.checks
	var waiting []raft.ServerID
	if c.refusal != nil && r.role == raft.RoleLeader {
		for _, p := range r.node.Status().Progress {
			asked := p.ID == c.snapshotAsker && now-c.snapshotAskAt < r.group.ElectionTimeoutMax
			if asked || p.State == raft.ProgressSnapshot && p.Silent < r.group.ElectionTimeoutMax {
				waiting = append(waiting, p.ID)
			}
		}
	}
	var problem error
	if len(waiting) > 0 {
		problem = fmt.Errorf("the snapshot of this quarantined leader is needed by %s: start another voter that has the log, "+
			"or run `oarlock state release %d` to continue with this server's state", compare.ServersText(waiting), c.self.Server)
	}
	if r.setCheckProblem("snapshot", problem) {
		r.emitEvent(Event{Kind: EventProblem, Err: problem})
	}
}
