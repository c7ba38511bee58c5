package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// upgradeSnapshot is a snapshot that the leader of a layer takes before an upgrade entry, and does not store
// (design/upgrades.md#inspection). It provides the initial state for the log, or is a trial that shows that the state can
// survive a change of the schema.
type upgradeSnapshot struct {
	end      raft.Index // inflight.end when the snapshot began
	complete bool       // all proposals before end had been executed
	done     bool
	excused  bool   // the trial has failed, which does not matter as long as the version stays
	state    []byte // the initial state
	err      error
}

// trialFailure describes the failed trial snapshots since the last successful one. It is zero if there are none.
type trialFailure struct {
	err     error
	pause   time.Duration
	retryAt time.Duration
}

// The pause after a failed trial doubles within these limits.
const (
	trialPauseMin = time.Second
	trialPauseMax = time.Minute
)

// snapshotWaitMax is how long commands wait for an upgradeSnapshot. A state machine that hangs in it is found only by
// the commands that follow.
const snapshotWaitMax = 30 * time.Second

// mayPause reports whether commands may still wait for the leader's snapshot. The first call starts the time limit.
func (l *upgradeLeaderState) mayPause(now time.Duration) bool {
	l.pauseUntil = cmp.Or(l.pauseUntil, now+snapshotWaitMax)
	return now < l.pauseUntil
}

// planInitialState schedules the entry that logs the initial state, or that records its absence.
func (u *upgrades) planInitialState(now time.Duration, next wire.Rules) {
	l := &u.leader
	switch current := u.hasCurrentSnapshot(); {
	case current && l.snapshot.err == nil:
		next.Initial = wire.InitialLogged
		l.due, l.dueState = &next, l.snapshot.state
	case current || !u.r.applier.Program().IsLayer(): // The snapshot has failed, or this program takes none.
		next.Initial = wire.InitialAbsent
		l.due = &next
	case l.mayPause(now):
		l.polling, l.pausing = true, true
		if u.isDrained() && u.r.snapshots.isIdle() {
			u.captureInitialState()
		}
	default: // Commands have waited for too long.
		next.Initial = wire.InitialAbsent
		l.due = &next
	}
}

// planActivation schedules the entry that activates the rules next, unless they are active. A layer's schema changes only
// after a trial snapshot. Commands wait for it, so that it sees the same state as the entry, unless a trial has failed.
func (u *upgrades) planActivation(now time.Duration, active, next wire.Rules) {
	l := &u.leader
	sameVersion := next.Version == active.Version
	needsTrial := u.r.applier.Program().IsLayer() && active.Schema != nil && !slices.Equal(active.Schema, next.Schema)
	switch {
	case !needsTrial:
		l.snapshot, l.pauseUntil = nil, 0
		u.setTrialFailure(trialFailure{})
		if !next.Equal(active) {
			l.due = &next
		}
	case u.acceptTrial(now, sameVersion):
		l.due = &next
	case now >= l.trial.retryAt:
		l.polling, l.pausing = true, false
		if l.trial.err == nil {
			l.pausing = l.mayPause(now)
		}
		awaitsCommands := l.pausing && !u.isDrained()
		if !awaitsCommands && u.r.snapshots.isIdle() {
			u.startActivationTrial(now, sameVersion)
		}
	}
}

// acceptTrial reports whether the leader's latest trial snapshot allows the activation. It may start the limit of mayPause.
func (u *upgrades) acceptTrial(now time.Duration, sameVersion bool) bool {
	s := u.leader.snapshot
	hasPassed := s != nil && s.done && s.err == nil
	switch {
	case !hasPassed:
		return false
	case s.excused && !sameVersion: // A failed snapshot is excused only as long as the version stays.
		return false
	case u.hasCurrentSnapshot():
		return true
	}
	// The trial has missed some commands. It is repeated only while commands may wait, because otherwise every trial in a
	// busy group would miss some.
	return !u.leader.mayPause(now)
}

// isDrained reports whether every admitted proposal has been executed.
func (u *upgrades) isDrained() bool {
	return !u.hasAdmitted() && u.r.applied+1 >= min(u.r.inflight.end, u.r.tail.Next)
}

// hasCurrentSnapshot reports whether the leader's snapshot has ended, and covers every admitted proposal.
func (u *upgrades) hasCurrentSnapshot() bool {
	s := u.leader.snapshot
	if s == nil || !s.done {
		return false
	}
	coversAppended := s.complete && s.end == u.r.inflight.end
	return coversAppended && !u.hasAdmitted()
}

// isIdle reports whether the state machine has a state, and no open snapshot.
func (s *snapshotter) isIdle() bool { return !s.running && !s.savingState && s.r.hasState() }

// setBorrowed blocks or allows other snapshots, because a state machine never has two open ones.
func (s *snapshotter) setBorrowed(borrowed bool) { s.savingState = borrowed }

func (u *upgrades) beginSnapshot() *upgradeSnapshot {
	u.r.snapshots.setBorrowed(true)
	u.leader.snapshot = &upgradeSnapshot{end: u.r.inflight.end, complete: u.isDrained()}
	return u.leader.snapshot
}

func (u *upgrades) endSnapshot(s *upgradeSnapshot, err error) {
	u.r.snapshots.setBorrowed(false)
	s.done, s.err = true, err
}

// pausesForSnapshot reports whether commands wait for this leader's running snapshot. That must not count as a hang,
// because the next leader would take as long.
func (u *upgrades) pausesForSnapshot() bool {
	l := &u.leader
	return l.pausing && l.snapshot != nil && !l.snapshot.done
}

func (u *upgrades) captureInitialState() {
	r, s := u.r, u.beginSnapshot()
	applier, entryBytesMax := r.applier, r.shared.options.CommandBytesMax
	r.addJob(&funcJob{
		what: "capture the initial state", lane: LaneApply,
		run: func() (err error) {
			s.state, err = applier.CaptureInitialState(entryBytesMax)
			return err
		},
		then: func(_ time.Duration, j *funcJob) {
			u.endSnapshot(s, j.failure)
			if j.failure != nil {
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the log does not hold the initial state, so do not change the "+
					"program's initial value before every server has a snapshot: %w", j.failure)})
			}
		},
	})
}

// startActivationTrial starts a trial that also fails if the machine reports a SchemaBlocker. A failed snapshot is excused if
// the activation cannot harm the state, because a new command may be the only way to repair it.
func (u *upgrades) startActivationTrial(began time.Duration, sameVersion bool) {
	r, s := u.r, u.beginSnapshot()
	u.runTrial(func(now time.Duration, found statemachine.Inspection, err error) {
		switch {
		case found.SchemaBlocker != "":
			err = fmt.Errorf("group %d activates no new schema yet: %s", r.group.ID, found.SchemaBlocker)
		case err == nil:
		case sameVersion && found.NeedsNoSnapshot:
			s.excused, err = true, nil // The machine lists the cause among its problems.
		default:
			err = fmt.Errorf("group %d activates no new schema until its state machine can take a snapshot: %w", r.group.ID, err)
		}
		u.endSnapshot(s, err)
		if u.leader.snapshot == s {
			if err != nil {
				u.leader.pauseUntil = 0
			}
			u.setTrialFailure(u.leader.trial.after(now, now-began, err))
		}
	})
}

// runTrial captures the state, writes it to nowhere outside the apply queue, and then calls judge.
func (u *upgrades) runTrial(judge func(now time.Duration, found statemachine.Inspection, err error)) {
	r := u.r
	ctx, applier := r.ctx, r.applier
	var image *apply.Image
	var found statemachine.Inspection
	abandon := func() { (&WriteJob{image: image}).Drop(wire.ErrClosed) }
	finish := func(now time.Duration, j *funcJob) { judge(now, found, j.failure) }
	writing := &funcJob{
		what: "write a trial snapshot", lane: LaneSnapshot, smallWrite: true, abandon: abandon, then: finish,
		run: func() (err error) {
			defer func() { err = errors.Join(err, image.Close()) }()
			return image.Try(ctx)
		},
	}
	r.addJobPair(&funcJob{
		what: "take a trial snapshot", lane: LaneApply,
		run: func() (err error) {
			defer func() { // A layer may judge the state while it captures it, even if that fails.
				applier.Inspect()
				found = applier.Inspection()
			}()
			image, err = applier.CaptureWithoutUpload()
			return err
		},
	}, writing)
}

// after returns the failures after one more trial, which has ended with err.
func (f trialFailure) after(now, took time.Duration, err error) trialFailure {
	if err == nil {
		return trialFailure{}
	}
	pause := min(max(2*f.pause, trialPauseMin), trialPauseMax)
	return trialFailure{err: err, pause: pause, retryAt: now + max(pause, snapshotIntervalFactor*took)}
}

// setTrialFailure records a failure, and lists it in the server's status. The zero value removes it.
func (u *upgrades) setTrialFailure(f trialFailure) {
	if f.err == nil && u.leader.trial.err == nil {
		return
	}
	u.leader.trial = f
	isNew := u.r.setProblem(fmt.Sprintf("activation in group %d", u.r.group.ID), f.err)
	isFirstFailure := f.pause == trialPauseMin
	if isNew && isFirstFailure {
		u.r.emitEvent(Event{Kind: EventProblem, Err: f.err})
	}
}
