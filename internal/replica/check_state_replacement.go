package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// To replace its state, a replica stops executing entries and asks the leader for a snapshot, like a replica whose own
// snapshot is lost. It accepts only one that covers all entries it has executed, so its state never moves backwards.

// stateReplacement replaces a replica's state with the leader's, and saves a copy of the old state.
type stateReplacement struct {
	basePart
	call    *replacement // nil unless a call of ReplaceState is running
	keeping keptState
}

// replacement is a running call of ReplaceState.
type replacement struct {
	done      Completion
	force     bool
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
	fetch *FetchJob
	done  bool
	index raft.Index
	err   error
}

// timeout is how long a replacement waits for a silent leader. The replica starts no election meanwhile.
func (s *stateReplacement) timeout() time.Duration { return 2 * s.r.timeoutMax() }

func (s *stateReplacement) start(now time.Duration, o adminRequest) {
	r := s.r
	if err := s.checkReplaceable(o.force); err != nil {
		r.answer(o.done, nil, err)
		return
	}
	s.call = &replacement{done: o.done, force: o.force, from: r.leader, term: r.term, executed: r.nextToApply - 1, startedAt: now, heardAt: now}
	s.keeping = keptState{}
	r.quarantine.updateRefusal()
	r.node.NeedSnapshot(now, true)
}

func (s *stateReplacement) checkReplaceable(force bool) error {
	r := s.r
	switch st := r.node.Status(); {
	case r.witness.on:
		return fmt.Errorf("%w: %w", wire.ErrRejected, wire.ErrWitness)
	case st.Role == raft.RoleLeader && r.quarantine.refusal == nil:
		return fmt.Errorf("%w: server %d is the leader, whose state replaces that of others: first transfer leadership to a server "+
			"with the right state", wire.ErrRejected, r.checks.self.Server)
	case st.Role != raft.RoleFollower || r.leader == 0 || st.Term != r.term:
		return fmt.Errorf("%w: a state can be replaced only while another server is the leader", wire.ErrBusy)
	case s.call != nil || !r.hasState() || st.Candidacy == raft.CandidacyRestoring || r.fetcher.job != nil || r.snapshots.running:
		return fmt.Errorf("%w: this server is saving or restoring its state", wire.ErrBusy)
	case r.retention.compactions > 0 && r.snapshots.onDemand(): // the compaction would remove a snapshot fetched at the sync point's index
		return fmt.Errorf("%w: this server is compacting its log", wire.ErrBusy)
	case force:
		return nil
	}
	last := r.checks.lastHashed
	leader, _ := r.membership.Member(r.leader)
	own, source := compare.ReportOf(last.reports, r.checks.self), compare.ReportOf(last.reports, compare.ReplicaOf(leader))
	switch {
	case own == nil || source == nil || !source.Hashed:
		return fmt.Errorf("%w: no check has compared the state hash of server %d with the leader's: run `oarlock verify` first, or force "+
			"the replacement", wire.ErrRejected, r.checks.self.Server)
	case compare.HiddenDiffers(own, source):
		return fmt.Errorf("%w: server %d differs from the leader only in the data behind pointers: %s",
			wire.ErrRejected, r.checks.self.Server, compare.HiddenAdvice)
	case compare.SameState(own, source):
		return fmt.Errorf("%w: server %d had the same state as the leader at the latest check", wire.ErrRejected, r.checks.self.Server)
	case source.Rejected != 0 || source.Abstains && r.seals.enabled:
		return fmt.Errorf("%w: the state of the leader, server %d, is in doubt, so the replacement could lose acknowledged writes: follow "+
			"the advice of `oarlock status`, and run `oarlock verify`; force the replacement only to accept that loss", wire.ErrRejected, r.leader)
	case r.findings.refusal != nil && compare.IsQuorum(last.membership, func(m raft.Member) bool {
		one := compare.ReportOf(last.reports, compare.ReplicaOf(m))
		return one != nil && compare.SameState(one, own)
	}):
		return fmt.Errorf("%w: a majority of the voters has the state of server %d: compare the states with `oarlock state save`, and "+
			"force the replacement only if the leader's is right", wire.ErrRejected, r.checks.self.Server)
	case r.findings.refusal != nil && !source.Quarantined: // The leader has the sealed state.
	case !compare.IsMajority(last.membership, last.reports, func(one *wire.CheckReport) bool { return compare.SameState(one, source) }):
		var missing []raft.ServerID
		for _, v := range slices.Concat(last.membership.Voters, last.membership.Outgoing) {
			one := compare.ReportOf(last.reports, compare.ReplicaOf(v))
			lacksHash := one == nil || !one.Hashed
			if lacksHash && !slices.Contains(missing, v.ID) {
				missing = append(missing, v.ID)
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("%w: the latest check lacks the state of %s, so it shows no majority for the leader's state: start every "+
				"voter, run `oarlock verify`, and repeat the replacement; force it only if a voter cannot come back",
				wire.ErrRejected, wire.NameServers(missing))
		}
		return fmt.Errorf("%w: no majority of the voters had the state of the leader, server %d: transfer leadership to a server with "+
			"the right state, and force the replacement", wire.ErrRejected, r.leader)
	}
	return nil
}

// noteMessage sees each message before the Node, and reports whether the message must be dropped.
func (s *stateReplacement) noteMessage(now time.Duration, m *raft.Message) (drop bool) {
	p := s.call
	if p == nil {
		return false
	}
	if m.From == p.from {
		p.heardAt = now
	}
	if m.Type != raft.MessageSnapshotOffer {
		return false
	}
	isFromOtherServer := m.From != p.from // The caller has asked for the state of that leader, and others may differ.
	movesStateBack := m.Snapshot.Index < p.executed
	return isFromOtherServer || movesStateBack
}

// turn asks the leader for a recent snapshot, or ends a replacement that cannot succeed.
func (s *stateReplacement) turn(now time.Duration) {
	r := s.r
	p := s.call
	switch {
	case p == nil || !r.restoring.IsZero():
	case p.abort != nil:
		s.abort(now, wire.ErrSnapshot, p.abort)
	case r.term != p.term || r.leader != p.from || now-p.heardAt >= s.timeout():
		s.abort(now, wire.ErrBusy, fmt.Errorf("server %d is unreachable, or is no longer the leader", p.from))
	case r.fetcher.job == nil && now-p.startedAt >= checkCallTimeout:
		s.abort(now, wire.ErrSnapshot, fmt.Errorf("server %d has delivered no snapshot within %v: see its log", p.from, checkCallTimeout))
	case r.fetcher.job == nil && now >= p.askAt:
		p.askAt = now + r.timeoutMin()
		r.checks.notifyLeader(wire.CheckNotice{Wanted: &wire.CheckWanted{Snapshot: max(p.executed, 1)}})
	}
}

func (s *stateReplacement) deadline() time.Duration {
	if s.call == nil || !s.r.restoring.IsZero() {
		return raft.Never
	}
	return s.call.heardAt + s.timeout()
}

func (s *stateReplacement) hasOpenWork() bool { return s.call != nil }

func (s *stateReplacement) addStatus(st *GroupStatus) { st.Checks.Replacing = s.call != nil }

func (s *stateReplacement) stop(why error) {
	if s.call != nil {
		s.r.answer(s.call.done, nil, apply.UnknownError(why))
		s.call = nil
	}
}

// cancel makes turn abort the running replacement, unless its snapshot is already installed.
func (s *stateReplacement) cancel(why error) {
	if s.call != nil {
		s.call.abort = why
	}
}

func (s *stateReplacement) abort(now time.Duration, class, cause error) {
	done := s.end(now)
	s.r.fetcher.abort(now) // otherwise the snapshot would be installed if it is ahead of the log
	s.r.answer(done, nil, fmt.Errorf("%w: the state was not replaced: %s", class, cause.Error()))
}

func (s *stateReplacement) end(now time.Duration) Completion {
	done := s.call.done
	s.call = nil
	s.r.node.NeedSnapshot(now, false)
	s.r.quarantine.updateRefusal()
	return done
}

// finishInstall runs after the state was restored from another server's snapshot. If the replica is quarantined or its
// state is being replaced, it records the replacement, distrusts older snapshots, and answers any ReplaceState call.
func (s *stateReplacement) finishInstall(now time.Duration, index raft.Index) {
	r := s.r
	kept := s.keeping
	s.keeping = keptState{}
	if r.quarantine.refusal == nil {
		return
	}
	r.quarantine.distrustSnapshotsBefore(index)
	r.quarantine.changeFindings(func(f *compare.Findings) {
		// After a forced replacement, the log may lead to the discarded state, so no restore may execute across this index.
		isForced := s.call != nil && s.call.force
		// The last replicas with the discarded state are a minority, so their replacement needs no force.
		if isForced || f.MayHaveDiscardedState(r.checks.self, r.withoutWitnesses(r.membership)) {
			f.ReplayFrom = max(f.ReplayFrom, index+1)
		}
		f.Replaced, f.Restore = index, 0
	})
	if p := s.call; p != nil {
		result, err := wire.EncodeClientValue(wire.Replacement{From: p.from, Index: index, KeptIndex: kept.index})
		r.answer(s.end(now), result, err)
	}
}

// keepStateBeforeInstall reports whether a fetched snapshot must not be installed yet. A quarantined replica first saves its own
// state, even if it only needs the snapshot to catch up: its state may be the correct one, although the majority differs.
func (s *stateReplacement) keepStateBeforeInstall(now time.Duration, j *FetchJob) (wait bool) {
	r, k := s.r, &s.keeping
	hasCopy := k.done && k.err == nil
	// A copy that was made for an earlier fetch still serves if no entry has been executed since.
	isCopyCurrent := k.fetch == j || k.index == r.nextToApply-1
	switch {
	case r.quarantine.refusal == nil || !r.hasState() || r.nextToApply <= 1:
		return false
	case hasCopy && isCopyCurrent:
		return false
	case k.done && k.fetch == j:
		err := fmt.Errorf("the state of this replica cannot be kept, so no snapshot replaces it; to give it up, run "+
			"`oarlock state release %d` and let the server catch up: %w", r.checks.self.Server, k.err)
		if s.call != nil {
			s.call.abort = fmt.Errorf("the old state cannot be kept: %w", k.err)
		} else {
			r.emitEvent(Event{Kind: EventProblem, Err: err})
		}
		r.node.InstallFailed(now, j.install.Snapshot, false)
		return true
	case !r.snapshots.savingState && !r.snapshots.running:
		*k = keptState{fetch: j}
		r.snapshots.saveState(keptGroup(r.group.ID), nil, func(_ time.Duration, index raft.Index, err error) {
			*k = keptState{fetch: j, done: true, index: index, err: err}
		})
	}
	r.fetcher.postpone(j)
	return true
}
