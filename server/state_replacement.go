package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// To replace its state, a replica stops executing entries and asks the leader for a snapshot, like a replica whose own
// snapshot is lost. It accepts only one that covers all entries it has executed, so its state never moves backwards.

// replacement is a running call of ReplaceState.
type replacement struct {
	done      Completion
	from      raft.ServerID // the leader
	term      raft.Term
	executed  raft.Index // the last entry that the old state includes
	startedAt time.Duration
	heardAt   time.Duration // when the last message from the leader arrived
	askAt     time.Duration
	abort     error // why the replacement must end, unless its snapshot is already installed
}

// keptState tracks the saving of a state that a fetched snapshot is about to replace.
type keptState struct {
	fetch *fetchJob
	done  bool
	index raft.Index
	err   error
}

// replacementTimeout is how long a replacement waits for a silent leader. The replica starts no election meanwhile.
func (r *replica) replacementTimeout() time.Duration { return 2 * r.group.ElectionTimeoutMax }

func (r *replica) startReplacement(now time.Duration, o adminRequest) {
	if err := r.checkReplaceable(o.force); err != nil {
		r.answer(o.done, nil, err)
		return
	}
	r.checks.replacement = &replacement{done: o.done, from: r.leader, term: r.term, executed: r.nextToApply - 1, startedAt: now, heardAt: now}
	r.checks.keeping = keptState{}
	r.updateRefusal()
	r.node.NeedSnapshot(now, true)
}

func (r *replica) checkReplaceable(force bool) error {
	c := &r.checks
	switch st := r.node.Status(); {
	case st.Role == raft.RoleLeader && c.refusal == nil:
		return fmt.Errorf("%w: server %d is the leader, whose state replaces that of others: first transfer leadership to a server "+
			"with the right state", ErrRejected, c.self.Server)
	case st.Role != raft.RoleFollower || r.leader == 0 || st.Term != r.term:
		return fmt.Errorf("%w: a state can be replaced only while another server is the leader", ErrBusy)
	case c.replacement != nil || !r.restored || !r.restoring.IsZero() || st.Candidacy == raft.CandidacyRestoring || r.fetch != nil || r.snapshot.running:
		return fmt.Errorf("%w: this server is saving or restoring its state", ErrBusy)
	case r.snapshot.compactions > 0 && r.snapshotsOnDemand(): // it would remove a fetched file at the sync point's index
		return fmt.Errorf("%w: this server is compacting its log", ErrBusy)
	case force:
		return nil
	}
	last := &c.lastHashed
	leader, _ := r.membership.Member(r.leader)
	own, source := compare.ReportOf(last.reports, c.self), compare.ReportOf(last.reports, compare.ReplicaOf(leader))
	switch {
	case own == nil || source == nil || !source.Hashed:
		return fmt.Errorf("%w: no check has compared the state hash of server %d with the leader's: run `oarlock verify` first, or force "+
			"the replacement", ErrRejected, c.self.Server)
	case compare.SameState(own, source):
		return fmt.Errorf("%w: server %d had the same state as the leader at the latest check", ErrRejected, c.self.Server)
	case !compare.IsMajority(last.membership, last.reports, func(one *wire.CheckReport) bool { return compare.SameState(one, source) }):
		var missing []raft.ServerID
		for _, v := range slices.Concat(last.membership.Voters, last.membership.Outgoing) {
			if one := compare.ReportOf(last.reports, compare.ReplicaOf(v)); (one == nil || !one.Hashed) && !slices.Contains(missing, v.ID) {
				missing = append(missing, v.ID)
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("%w: the latest check lacks the state of %s, so it shows no majority for the leader's state: start every "+
				"voter, run `oarlock verify`, and repeat the replacement; force it only if a voter cannot come back",
				ErrRejected, compare.ServersText(missing))
		}
		return fmt.Errorf("%w: no majority of the voters had the state of the leader, server %d: transfer leadership to a server with "+
			"the right state, and force the replacement", ErrRejected, r.leader)
	}
	return nil
}

// noteMessageForChecks sees each message before the Node, and reports whether the message must be dropped.
func (r *replica) noteMessageForChecks(now time.Duration, m *raft.Message) (drop bool) {
	c := &r.checks
	if m.WantSnapshot {
		c.snapshotAsker, c.snapshotAskAt = m.From, now
	}
	p := c.replacement
	if p == nil {
		return false
	}
	if m.From == p.from {
		p.heardAt = now
	}
	return m.Type == raft.MessageSnapshotOffer && (m.From != p.from || m.Snapshot.Index < p.executed)
}

// updateReplacement asks the leader for a recent snapshot, or ends a replacement that cannot succeed.
func (r *replica) updateReplacement(now time.Duration) {
	p := r.checks.replacement
	switch {
	case p == nil || !r.restoring.IsZero():
	case p.abort != nil:
		r.abortReplacement(now, ErrSnapshot, p.abort)
	case r.term != p.term || r.leader != p.from || now-p.heardAt >= r.replacementTimeout():
		r.abortReplacement(now, ErrBusy, fmt.Errorf("server %d is unreachable, or is no longer the leader", p.from))
	case r.fetch == nil && now-p.startedAt >= checkCallTimeout:
		r.abortReplacement(now, ErrSnapshot, fmt.Errorf("server %d has delivered no snapshot within %v: see its log", p.from, checkCallTimeout))
	case r.fetch == nil && now >= p.askAt:
		p.askAt = now + r.group.ElectionTimeoutMin
		r.notifyLeader(wire.CheckNotice{Wanted: &wire.CheckWanted{Snapshot: max(p.executed, 1)}})
	}
}

func (r *replica) abortReplacement(now time.Duration, class, cause error) {
	done := r.endReplacement(now)
	if j := r.fetch; j != nil { // the snapshot would be installed if it is ahead of the log
		j.Cancel()
		r.fetch = nil
		r.node.InstallFailed(now, j.install.Snapshot, false)
	}
	r.answer(done, nil, fmt.Errorf("%w: the state was not replaced: %s", class, cause.Error()))
}

func (r *replica) endReplacement(now time.Duration) Completion {
	done := r.checks.replacement.done
	r.checks.replacement = nil
	r.node.NeedSnapshot(now, false)
	r.updateRefusal()
	return done
}

// finishInstall runs after the state was restored from another server's snapshot.
func (r *replica) finishInstall(now time.Duration, index raft.Index) {
	c := &r.checks
	kept := c.keeping
	c.keeping = keptState{}
	if c.refusal == nil {
		return
	}
	r.distrustSnapshotsBefore(index)
	r.changeFindings(func(f *compare.Findings) { f.Replaced, f.Restore = index, 0 })
	if p := c.replacement; p != nil {
		result, err := wire.EncodeClientValue(Replacement{From: p.from, Index: index, KeptIndex: kept.index})
		r.answer(r.endReplacement(now), result, err)
	}
}

// keepStateBeforeInstall reports whether a fetched snapshot must not be installed yet. A quarantined replica first saves
// its own state, even if it only needs the snapshot to catch up: the minority may be the one that is right.
func (r *replica) keepStateBeforeInstall(now time.Duration, j *fetchJob) (wait bool) {
	c := &r.checks
	k := &c.keeping
	switch {
	case c.refusal == nil || !r.restored || !r.restoring.IsZero() || r.nextToApply <= 1:
		return false
	case k.done && k.err == nil && (k.fetch == j || k.index == r.nextToApply-1):
		return false
	case k.done && k.fetch == j:
		err := fmt.Errorf("the state of this replica cannot be kept, so no snapshot replaces it; to give it up, run "+
			"`oarlock state release %d` and let the server catch up: %w", c.self.Server, k.err)
		if c.replacement != nil {
			c.replacement.abort = fmt.Errorf("the old state cannot be kept: %w", k.err)
		} else {
			r.emitEvent(Event{Kind: EventProblem, Err: err})
		}
		r.node.InstallFailed(now, j.install.Snapshot, false)
		return true
	case !c.saving && !r.snapshot.running:
		*k = keptState{fetch: j}
		r.saveState(keptGroup(r.group.ID), func(_ time.Duration, index raft.Index, err error) {
			*k = keptState{fetch: j, done: true, index: index, err: err}
		})
	}
	r.fetch, r.rollback.deferredFetch = j, j // the next turn passes the job to finishFetch again
	return true
}

// saveForComparison saves the state at the index of a check, in place of the previously saved one.
func (r *replica) saveForComparison(own *ownCheck) {
	if r.checks.saving || r.snapshot.running {
		own.report.SaveError, own.report.Retry = "it is writing another snapshot; try again", true
		return
	}
	own.jobs++
	r.saveState(savedGroup(r.group.ID), func(now time.Duration, index raft.Index, err error) {
		own.jobs--
		own.report.Saved = err == nil && index == own.request.Index
		if err != nil {
			own.report.SaveError = err.Error()
		}
		r.sendReportIfReady(now, own)
	})
}

// saveState captures the state after the entries that were dispatched so far, and stores it under another group id.
func (r *replica) saveState(under raft.GroupID, finish func(now time.Duration, index raft.Index, err error)) {
	c, applier, log := &r.checks, r.applier, r.shared.options.Log
	write := &writeJob{ctx: r.ctx, snapshots: r.shared.options.Snapshots, space: r.shared.space}
	abandon := func() { write.Drop(ErrClosed) }
	writing := &funcJob{what: "save the state", lane: queueSnapshot, abandon: abandon, then: func(now time.Duration, j *funcJob) {
		c.saving = false
		finish(now, write.meta.Index, j.failure)
	}}
	replacesOlder, capture := under != keptGroup(r.group.ID), applier.Capture
	if under == apply.RecoveryGroup(r.group.ID) {
		capture = applier.CaptureWithoutUpload
	}
	writing.run = func() error {
		defer abandon()
		groups, err := log.Groups()
		if err == nil && slices.Contains(groups, under) {
			err = fmt.Errorf("this server has a group with the id %d, which saved states would use", under)
		}
		if err == nil && replacesOlder {
			err = removeSnapshots(write.snapshots, under, func(raft.SnapshotMeta) bool { return true })
		}
		if err != nil {
			return err
		}
		write.image.Meta.Group = under
		write.Step()
		return errors.Join(write.err, write.retryableErr)
	}
	c.saving = true
	r.addJob(&funcJob{
		what: "capture the state", lane: queueApply, abandon: abandon,
		run: func() (err error) {
			write.image, err = capture()
			return err
		},
		then: func(now time.Duration, j *funcJob) {
			if j.failure != nil {
				writing.then(now, j)
				return
			}
			r.addJob(writing)
		},
	})
}
