package replica

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// releaseGuard keeps a faulty release from answering callers (design/faulty-releases.md). It *holds* them while the state has yet
// to be compared with the previous program's, and *stops* the replica once it is proven to differ. The replay checks find
// the evidence, and the quarantine refuses the requests.
type releaseGuard struct {
	basePart
	writes   writeHold
	answers  answerHold
	outcomes outcomeSender

	hadDifference bool // the states differed without a release when this process started, and still do

	stopped    stopCause
	refusal    error // why the replica is stopped, or nil
	isHolding  bool  // the replay is not compared yet
	hasServed  bool  // callers may have got answers in this process run
	workedAt   time.Duration
	announceAt time.Duration // when to ask for a check that tells the peers of the stop; raft.Never once one has
	standing   standing      // as the leader was last told
}

// stopCause has the findings that stop a replica. It is zero if there are none.
type stopCause struct {
	difference  wire.ReplayDifference
	lacksWrites bool
}

// standing is what the leader must know of a member before it activates anything.
type standing struct{ isUncompared, needsCheck, isStopped, doubtsPanic bool }

// attach precedes the loading of a stored quarantine, which fails the withheld answers.
func (g *releaseGuard) attach(r *Replica) { g.r, g.answers.r, g.outcomes.r = r, r, r }

func (g *releaseGuard) load(*raft.State) error {
	r := g.r
	g.writes = writeHold{r: r, hasRivals: true}
	g.answers.assumePredecessor()
	g.workedAt, g.announceAt, g.hadDifference = r.now, raft.Never, g.hasOldDifference()
	g.update(r.now)
	return nil
}

func (g *releaseGuard) hasOldDifference() bool {
	d := g.r.replay.record.Difference
	differsFromItself := d.Last != 0 && d.Build == d.PreviousBuild
	return differsFromItself || g.r.quarantine.findings.HasDifferenceBefore(g.r.checks.build)
}

// acceptsProof reports whether a difference from the previous program may stop the replica.
func (g *releaseGuard) acceptsProof() bool {
	return !g.hadDifference && g.r.replay.record.Dismissed != g.r.checks.build
}

func (g *releaseGuard) cause() (cause stopCause) {
	r := g.r
	if r.replay.stopsReplica() {
		cause.difference = r.replay.record.Difference
	}
	cause.lacksWrites = r.replay.early.lacksWrites() && g.acceptsProof()
	return cause
}

// rejectedBuild returns wire.CheckReport.Rejected.
func (g *releaseGuard) rejectedBuild() uint64 {
	cause := g.cause()
	if cause.lacksWrites {
		return g.r.checks.build
	}
	return cause.difference.Build
}

func (g *releaseGuard) turn(now time.Duration) {
	r := g.r
	if !r.inspection.isLayer {
		return
	}
	g.hadDifference = g.hadDifference && g.hasOldDifference()
	wasHeld := r.applier.Hold() != nil
	g.update(now)
	g.outcomes.turn()
	if wasHeld && r.applier.Hold() == nil {
		r.reads.dispatch()
	}
	if now >= g.announceAt { // The peers must know of the stop before they get this build.
		g.announceAt = now + r.timeoutMax() + r.hashes.cost
		if r.leader != 0 && r.hasState() {
			r.checks.askForCheckNow()
		}
	}
}

// update stops the replica before it ends a hold, because callers on other goroutines see each step.
func (g *releaseGuard) update(now time.Duration) {
	r := g.r
	if cause := g.cause(); cause != g.stopped {
		g.setStopped(cause)
	}
	g.isHolding = g.mustHold(now)
	g.answers.update(now)
	r.applier.HoldReplay(g.isHolding || g.answers.isDisputed())
	g.writes.update(now)
	g.hasServed = g.hasServed || !g.isHolding && g.refusal == nil
	if current := g.currentStanding(); current != g.standing {
		g.standing = current
		r.upgrades.reportChange()
	}
}

func (g *releaseGuard) setStopped(cause stopCause) {
	r, wasStopped := g.r, g.refusal != nil
	g.stopped, g.refusal, g.announceAt = cause, nil, raft.Never
	switch {
	case cause.lacksWrites:
		g.refusal = fmt.Errorf("%w: %w", wire.ErrQuarantined, errEarlyWriteDiffers)
	case cause != stopCause{}:
		g.refusal = fmt.Errorf("%w: %w", wire.ErrQuarantined, r.replay.problem())
	}
	if g.refusal != nil {
		g.announceAt = r.now
	}
	r.quarantine.updateRefusal()
	switch {
	case g.refusal != nil && !wasStopped:
		r.emitEvent(Event{Kind: EventQuarantine, Index: max(cause.difference.Last, r.replay.record.EarlyDoubt), Err: g.refusal})
	case r.quarantine.refusal == nil:
		r.emitEvent(Event{Kind: EventQuarantine})
	}
}

func (g *releaseGuard) currentStanding() standing {
	r := g.r
	return standing{
		isUncompared: r.inspection.isLayer && (r.replay.awaitsVerdict() || r.replay.heir.isOpen()),
		needsCheck:   r.replay.heir.isPostponed(),
		isStopped:    g.cause() != stopCause{},
		doubtsPanic:  r.replay.panics.isInDoubt(),
	}
}

// mustHold reports whether callers must wait for the comparison of the replay. The replica's own work may take any time, but a
// missing leader or peer must not keep a correct release from serving.
func (g *releaseGuard) mustHold(now time.Duration) bool {
	awaitsVerdict := g.r.inspection.isLayer && g.r.replay.awaitsVerdict()
	if !awaitsVerdict || g.cause() != (stopCause{}) {
		return false
	}
	if g.r.replay.peers.isProven {
		return true
	}
	if g.isWorking() {
		g.workedAt = now
	}
	return now < g.holdsUntil()
}

// isWorking reports whether the comparison waits for this replica itself.
func (g *releaseGuard) isWorking() bool {
	r := g.r
	if r.replay.peers.stage == peersAwaited { // Further entries and checks must not extend the hold.
		return r.hashes.cost == 0 && len(r.hashes.running) > 0
	}
	return !r.restored || len(r.execution.jobs)+len(r.hashes.running) > 0 || r.replay.peers.stage == peersObserving
}

func (g *releaseGuard) holdsUntil() time.Duration {
	return max(g.workedAt, g.r.replay.peers.awaitedAt) + g.r.checks.usualDuration()
}

// usualDuration returns how long a requested check may take if the members are well.
func (c *stateChecks) usualDuration() time.Duration {
	return peerWaitTimeouts*c.r.timeoutMax() + 4*c.r.hashes.cost
}

func (g *releaseGuard) deadline() time.Duration {
	at := min(g.announceAt, g.writes.deadline(), g.answers.deadline())
	if g.isHolding && !g.r.replay.peers.isProven {
		return min(at, g.holdsUntil())
	}
	return at
}

func (g *releaseGuard) hasOpenWork() bool { return g.answers.isPending() }

func (g *releaseGuard) stop(why error) { g.answers.failAll(apply.UnknownError(why)) }

// applyLimit lowers the end of the next apply job, so that its outcomes fit into a notice.
func (g *releaseGuard) applyLimit(limit raft.Index) raft.Index {
	if g.outcomes.isAsked() || g.answers.withholds() {
		return min(limit, g.r.nextToApply+outcomesMax)
	}
	return limit
}

// newRecording returns what a batch must record for the comparison of answers, or nil.
func (g *releaseGuard) newRecording(batch *apply.Batch) *apply.Recording {
	withholds := len(batch.Waiters) > 0 && g.answers.withholds()
	if !withholds && !g.outcomes.isAsked() {
		return nil
	}
	return apply.NewRecording(batch.From, batch.To, withholds)
}

// conclude draws the conclusions from a check of the given full members, in which this replica has hashed its state.
func (g *releaseGuard) conclude(check *wire.CheckRequest, own *wire.CheckReport, members raft.Membership) {
	r := g.r
	g.writes.conclude(check, own, members)
	g.answers.conclude(check, own, members)
	if compare.IsConfirmed(own, check.Reports, r.replay.record.Difference.Build) {
		r.replay.trustSnapshot()
	}
	// A new member has no predecessor that could stop it. Its hash must not stop the peers' build in turn.
	if compare.IsDisputed(own, check.Reports) {
		r.replay.forget(func(h wire.CheckHash) bool { return h.Build == own.Build && h.Index == check.Index })
	}
	if own.Rejected != 0 {
		g.announceAt = raft.Never
		r.upgrades.reportChange() // The first report may have been lost.
	}
}

// reportEncodedValues notes a difference that a correct release can cause too.
func (g *releaseGuard) reportEncodedValues() {
	g.r.checks.reportNote(encodedValuesNote, "values of a type that encodes itself have other hashes than in the previous program; "+
		"that is harmless if only the type's private fields have changed; otherwise start the previous program; "+dismissAdvice)
}

const encodedValuesNote = "encoded values"
