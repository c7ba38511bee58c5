package replica

import (
	"cmp"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// seals is a replica's side of the seals (design/upgrades.md#seals). It has the state hashed at the checks in the log, and lets others wait
// for a seal. The Applier compares the hashes, and sealFindings acts on a difference.
type seals struct {
	basePart
	enabled bool
	own     apply.Standing // after the last finished job
	local   localSeals

	marks    []apply.Mark       // the checks and seals of the log that may still matter
	barrier  raft.Index         // the last check or seal that the log had at the start
	hashedAt raft.Index         // the last check whose hash is queued or done
	hashing  int                // the hashes of checks that are queued
	hashed   *apply.Observation // the last one that is done

	storedEnd  raft.Index // the last entry of the log when the replica started
	firstTerm  raft.Term  // the term in which it has first appended an entry
	missedEnd  raft.Index // the last entry of an earlier term that has arrived since
	isStarting bool       // the state is not compared yet with what was computed before this start
	hasAsked   bool       // the wait for that comparison has begun
	workedAt   time.Duration
	hasServed  bool // callers may have got answers in this process run

	waits     []sealWait
	askAt     time.Duration
	reclaimed raft.Index // the last move of the trust after which this build has asked to get it back
	isStuck   bool       // a wait has ended without its seal, and none has come since

	writes earlyWriteHold
}

// A sealWait waits for the seal of a check at index or later.
type sealWait struct {
	index   raft.Index
	beganAt time.Duration // raft.Never until the next turn, because the clock of an idle replica is old
	isDone  func() bool
	then    func() // also runs if no seal comes
}

// canSeal reports whether the state machine's hashes mean the same in each build, and can be replayed.
func (s *seals) canSeal() bool {
	r := s.r
	return r.checks.hasHasher && r.applier.Program().Declared() && !r.applier.Durable()
}

func (s *seals) isInLog() bool { return s.r.applier.Rules().Level >= wire.LevelSeals }

// load must follow that of sealFindings.
func (s *seals) load(stored *raft.State) error {
	r := s.r
	s.enabled, s.local.r = s.canSeal() && r.group.CheckInterval >= 0, r
	if !s.enabled {
		return nil
	}
	s.storedEnd, s.isStarting, s.workedAt = max(stored.Next, 1)-1, true, r.now
	s.local.load(stored)
	r.applier.UseSeals(apply.SealOptions{Build: r.checks.build, Trusted: r.findings.record.Trusted, IsAccepted: r.findings.isAccepted()})
	r.applier.HoldUnsure(true)
	s.own = r.applier.Standing()
	// Ignore the error: the replay reads the same entries, and reports it.
	marks, _ := apply.LastMarks(r.shared.options.Log, r.group.ID, max(stored.First, stored.Snapshot.Index+1), stored.Next, stored.Commit)
	for _, m := range marks {
		s.marks = append(s.marks, m)
		s.barrier = m.Index
	}
	return nil
}

// noteBlock records an appended block, which may replace entries.
func (s *seals) noteBlock(b raft.Block) {
	if !s.enabled {
		return
	}
	for n := len(s.marks); n > 0 && s.marks[n-1].Index >= b.First(); n-- {
		s.marks = s.marks[:n-1]
	}
	s.barrier, s.storedEnd = min(s.barrier, b.First()-1), min(s.storedEnd, b.First()-1)
	s.firstTerm, s.missedEnd = cmp.Or(s.firstTerm, s.r.node.Term()), min(s.missedEnd, b.First()-1)
	if b.Term() < s.firstTerm { // The new leader may not have executed it yet, although a former one has answered it.
		s.missedEnd = b.Next() - 1
	}
	if m, ok := apply.MarkOf(b); ok {
		s.marks = append(s.marks, m)
	}
}

// dropSuperseded keeps the last committed seal with its check, and the last committed check, which may still get a seal. Hashing
// at the earlier ones would make a replay slow.
func (s *seals) dropSuperseded() {
	var lastSeal, itsCheck, lastCheck raft.Index
	for _, m := range s.marks {
		switch {
		case m.Index > s.r.commit:
		case m.Seal != nil:
			lastSeal, itsCheck = m.Index, m.Seal.Hash.Index
		default:
			lastCheck = m.Index
		}
	}
	s.marks = slices.DeleteFunc(s.marks, func(m apply.Mark) bool {
		return m.Index <= s.r.commit && m.Index != lastSeal && m.Index != itsCheck && m.Index != lastCheck
	})
}

// isSuperseded reports whether a check can get no seal any more, or has one that a replay would skip.
func (s *seals) isSuperseded(index raft.Index) bool {
	isLater := func(m apply.Mark) bool { return m.Seal == nil && m.Index > index && m.Index <= s.r.commit }
	return !s.isCheck(index) && slices.ContainsFunc(s.marks, isLater)
}

// isHashing reports whether the execution waits for the hash of a check. Later checks may be superseded meanwhile, so a replica with a
// slow hash does not fall further behind.
func (s *seals) isHashing() bool { return s.hashing > 0 }

func (s *seals) isCheck(index raft.Index) bool {
	return slices.Contains(s.marks, apply.Mark{Index: index})
}

// applyLimit lowers the end of the next apply job, so that the job ends at a check.
func (s *seals) applyLimit(limit raft.Index) raft.Index {
	if len(s.marks) > 2 {
		s.dropSuperseded()
	}
	for _, m := range s.marks {
		if m.Seal == nil && m.Index >= s.r.nextToApply {
			limit = min(limit, m.Index+1)
		}
	}
	return s.local.applyLimit(limit)
}

// dispatch has the state hashed if the last entry in the apply queue is a check. The leader's request may still be on its way.
func (s *seals) dispatch() {
	r := s.r
	s.local.dispatch()
	index := r.nextToApply - 1
	if s.hashedAt == index || !s.isCheck(index) || !s.mayHash() {
		return
	}
	purpose := hashForCheck
	if index <= s.storedEnd {
		purpose = hashOnRequest
	}
	s.hash(purpose, func(time.Duration, apply.Observation) {})
}

// mayHash is false during Close, because a hash cannot be cancelled. A wait has reserved the time for one.
func (s *seals) mayHash() bool { return !s.r.closing.begun || s.isAwaited() }

// hash queues the hash for the check that is the last entry in the apply queue.
func (s *seals) hash(purpose hashPurpose, then func(time.Duration, apply.Observation)) {
	s.hashedAt = s.r.nextToApply - 1
	s.hashing++
	s.r.hashes.addObserveJob(true, purpose, func(now time.Duration, o apply.Observation) {
		s.hashed = &o
		s.hashing--
		then(now, o)
	})
}

func (s *seals) lastHashed() raft.Index {
	if s.hashed == nil {
		return 0
	}
	return s.hashed.Index
}

// oldEnd returns the last entry that is older than this process.
func (s *seals) oldEnd() raft.Index { return max(s.storedEnd, s.missedEnd, s.r.lag.catchUpTo) }

// hasCaughtUp reports whether the replay is over.
func (s *seals) hasCaughtUp() bool {
	r := s.r
	return r.leader != 0 && r.hasState() && r.applied >= s.oldEnd()
}

// hasUnsealed reports whether this replica has executed an entry that no seal covers.
func (s *seals) hasUnsealed() bool { return s.own.Changed > s.own.Sealed }

// hasPassed reports whether the state has equalled a seal at index or later, in this process run.
func (s *seals) hasPassed(index raft.Index) bool {
	return s.own.Passed != nil && s.own.Passed.Seal.Hash.Index >= index && s.own.Proven >= index
}

// noteStanding takes over the standing after a job.
func (s *seals) noteStanding(own apply.Standing) {
	r, before := s.r, s.own
	s.own = own
	if own.Trust.Overruled != before.Trust.Overruled { // An archive must not ask one program to pass the seals on both sides.
		r.quarantine.noteReplaced(own.Trust.Overruled)
	}
	if own.Sealed != before.Sealed {
		s.askAt = r.now
		r.checks.noteSealed(own.Sealed)
	}
	if own.Passed != nil && own.Passed != before.Passed {
		s.isStuck = false
		r.answers.noteSealed()
		r.findings.notePassed(own.Passed)
		r.applier.EndHoldOfDifference()
	}
	if s.enabled && own.Proven != before.Proven {
		r.findings.noteProven()
	}
}

// restart follows a restore.
func (s *seals) restart(j *RestoreJob) {
	s.own, s.hashedAt = j.standing, 0
	s.r.quarantine.noteReplaced(s.own.Trust.Overruled)
	s.r.findings.restart(j)
	s.local.restart(j)
}

// mayPublish reports whether the state after index may replace the log.
func (s *seals) mayPublish(index raft.Index) bool {
	awaitsSeal := s.r.applied < s.barrier || s.own.Open != 0 && s.own.Open <= max(index, s.barrier)
	return !s.enabled || s.own.MayPublish(index, awaitsSeal) && !s.r.findings.isInDoubt()
}

// freezes reports whether a snapshot would be in vain, because it could not be published.
func (s *seals) freezes() bool {
	return s.r.findings.isInDoubt() || s.isStuck && (!s.own.IsSure() || s.own.Open != 0)
}

// awaitPermit calls then once the snapshot at index may be published, or no seal will allow that.
func (s *seals) awaitPermit(index raft.Index, then func()) {
	wanted := index
	if s.own.IsSure() && s.own.Open != 0 { // That check's own seal suffices.
		wanted = s.own.Open
	}
	s.await(wanted, func() bool { return s.mayPublish(index) || s.r.findings.isInDoubt() }, then)
}

// await asks for a seal at index or later, and calls then once isDone holds. It also calls then if no seal will come.
func (s *seals) await(index raft.Index, isDone func() bool, then func()) {
	if isDone() {
		then()
		return
	}
	s.waits, s.askAt = append(s.waits, sealWait{index: index, beganAt: raft.Never, isDone: isDone, then: then}), s.r.now
}

// AwaitSeal asks for a seal of the executed entries, so that a restore can compare them. The channel yields the last executed entry
// once that seal has come, or none will. The caller must wake the replica.
func (v *View) AwaitSeal() <-chan raft.Index {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	s, executed := &v.core.seals, make(chan raft.Index, 1)
	index := s.own.Changed
	s.await(index, func() bool { return !s.enabled || !s.isInLog() || s.own.Sealed >= index }, func() { executed <- s.r.applied })
	return executed
}

func (s *seals) isAwaited() bool { return len(s.waits) > 0 }

func (s *seals) turn(now time.Duration) {
	r := s.r
	if !s.enabled {
		return
	}
	wasHeld := r.applier.Hold() != nil
	if s.isStarting {
		s.pursueStart(now)
	}
	s.reclaimTrust()
	if s.isAwaited() {
		s.pursueWaits(now)
	}
	isHolding := s.isStarting && (s.hasAsked || now < s.workedAt+r.checks.usualDuration())
	s.writes.update(s, isHolding || !s.isStarting)
	s.hasServed = s.hasServed || !isHolding
	r.applier.HoldUnsure(r.inspection.isLayer && (isHolding || r.answers.holdsCallers()))
	if wasHeld && r.applier.Hold() == nil {
		r.reads.dispatch()
	}
}

// pursueStart asks for the first seal of an untrusted build, once the replay is over. The replica's own work may take any time, but
// a missing leader must not keep a correct release from serving.
func (s *seals) pursueStart(now time.Duration) {
	r := s.r
	if !r.restored || len(r.execution.jobs)+len(r.hashes.running) > 0 {
		s.workedAt = now
	}
	if s.hasAsked || !s.hasCaughtUp() || s.local.isPending() || !s.own.IsSure() && now < r.checks.beginAt() {
		return
	}
	// With many groups, an idle one waits for a command or an activation.
	if s.own.IsSure() && (s.own.IsTrusted() || r.checks.cycle() != 0) {
		s.isStarting = false
		return
	}
	index := s.oldEnd()
	if s.isInLog() {
		index++ // An earlier check lacks the report of this process.
	}
	s.hasAsked = true
	s.await(index, func() bool { return s.hasPassed(index) || r.quarantine.findings.Split != 0 }, func() { s.isStarting = false })
}

// reclaimTrust asks for the seal that gives the trust back to this build, after an absence without a restart.
func (s *seals) reclaimTrust() {
	r, trust := s.r, &s.own.Trust
	isDisplaced := trust.Displaced == r.checks.build && trust.Overruled > s.reclaimed
	if !isDisplaced || s.isStarting || r.closing.begun || r.applied < r.commit && len(r.execution.jobs) > 1 {
		return
	}
	index := r.tail.Next
	s.reclaimed = index
	s.await(index, func() bool { return s.own.Sealed >= index }, func() {})
}

// pursueWaits ends the waits that are over, and asks the leader for the seal of the others.
func (s *seals) pursueWaits(now time.Duration) {
	r := s.r
	isHopeless := r.findings.hasFinding() || r.closing.isOutOfTime(now)
	var wanted raft.Index
	var ended []sealWait
	s.waits = slices.DeleteFunc(s.waits, func(w sealWait) bool {
		if isDone := w.isDone(); isDone || isHopeless || now-w.beganAt >= r.checks.usualDuration() && !s.isWorkingFor(w) {
			s.isStuck, ended = s.isStuck || !isDone, append(ended, w)
			return true
		}
		wanted = max(wanted, w.index)
		return false
	})
	for i := range s.waits {
		if w := &s.waits[i]; w.beganAt == raft.Never || s.isWorkingFor(*w) {
			w.beganAt = now
		}
	}
	for _, w := range ended {
		w.then()
	}
	switch {
	case wanted == 0 || now < s.askAt:
	case s.isInLog():
		s.askAt = now + r.group.HeartbeatInterval
		r.checks.askLeader(&wire.CheckWanted{Seal: wanted})
	default: // The leader cannot tell a repeated request from a new one.
		s.askAt = now + r.timeoutMax() + r.hashes.cost
		r.checks.askForCheckNow()
	}
}

// isWorkingFor reports whether a wait is delayed by this replica's own replay or hash.
func (s *seals) isWorkingFor(w sealWait) bool {
	r := s.r
	isReplaying := r.applied < max(w.index-1, s.barrier) && len(r.execution.jobs) > 0
	return isReplaying || len(r.hashes.running) > 0 && r.checks.index < w.index && s.lastHashed() < w.index
}

// usualDuration returns how long a requested check may take if the members are well.
func (c *stateChecks) usualDuration() time.Duration { return 5*c.r.timeoutMax() + 4*c.r.hashes.cost }

func (s *seals) deadline() time.Duration {
	r, at := s.r, raft.Never
	if s.isAwaited() {
		at = min(s.askAt, r.now+r.group.HeartbeatInterval)
	}
	for _, due := range [...]time.Duration{s.workedAt + r.checks.usualDuration(), r.checks.beginAt()} {
		if s.isStarting && due > r.now {
			at = min(at, due)
		}
	}
	if s.writes.suspendedUntil > r.now {
		at = min(at, s.writes.suspendedUntil)
	}
	return at
}

func (s *seals) hasOpenWork() bool { return s.isAwaited() }

// isPending reports whether a seal may still show that the replay was wrong.
func (s *seals) isPending() bool {
	isUnproven := s.isStarting && (!s.own.IsSure() || !s.own.IsTrusted())
	return isUnproven || s.r.applied < s.barrier || s.local.isPending() || s.writes.isAwaited
}

func (s *seals) addStatus(st *GroupStatus) {
	st.Checks.ReplayPending = s.enabled && !s.r.findings.hasFinding() && (s.isPending() || s.r.upgrades.isActivationNear())
}

// earlyWriteHold makes callers wait for a seal after an early write, because the trusted build may have completed that command.
// The applier begins the hold itself, before the next read. A sure state is held too, because one executable may hold both programs.
type earlyWriteHold struct {
	compared       raft.Index // the early writes up to this entry hold nobody
	isAwaited      bool
	passes         int // the holds that have ended in this process run
	suspendedUntil time.Duration
}

const (
	// After exactHoldsMax holds, a program evidently refuses commands without harm. A check for each would pause the group.
	exactHoldsMax = 3
	// suspensionIntervals is the least time for which a harmless kind of difference then passes, in check intervals.
	suspensionIntervals = 4
)

// update follows the early writes. mayHold is false while a start has waited too long for a leader.
func (h *earlyWriteHold) update(s *seals, mayHold bool) {
	r := s.r
	if !r.applier.Program().HasTables {
		return
	}
	last, isSuspended := r.findings.writes.Last, r.now < h.suspendedUntil
	switch {
	case last <= h.compared || h.isAwaited:
	case last <= s.own.Proven || isSuspended:
		h.compared = last
	case !s.isStarting: // A later entry of the replay may still activate the table.
		h.isAwaited = true
		s.await(last, func() bool { return s.own.Proven >= last }, func() {
			h.compared, h.isAwaited, h.passes = last, false, h.passes+1
			if pause := r.hashes.pause(hashForCheck); h.passes >= exactHoldsMax || pause > r.group.CheckInterval {
				h.suspendedUntil = r.now + max(pause, suspensionIntervals*r.group.CheckInterval)
			}
		})
	}
	from := h.compared + 1
	if r.now < h.suspendedUntil || !mayHold {
		from = 0
	}
	r.applier.HoldEarlyWrites(from)
}

// addToReport completes a report on a state that the replica has hashed.
func (s *seals) addToReport(report *wire.CheckReport, o *apply.Observation) {
	r := s.r
	report.Refusals, report.Sure, report.RunNanos = o.Refusals, cmp.Or(o.Sure, 1), int64(r.now-r.checks.loadedAt)
	hasSkippedLast := s.own.Sealed > s.own.Proven && !s.own.IsSure() // That seal may have refuted this state.
	report.Abstains, report.IsAccepted = r.findings.isInDoubt() || s.enabled && hasSkippedLast, r.findings.isAccepted()
	if !s.enabled { // It follows no trust, so any other replica knows better.
		report.Sure, report.SkipsSeals = 1, true
	}
	if s.canSeal() {
		report.Fields = o.FieldHashes
	}
}
