package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// writeHold makes callers wait for a state check after an early write, because another program may have completed that
// command (design/faulty-releases.md#holds). The applier begins the hold itself, before the next read.
type writeHold struct {
	r         *Replica
	hasRivals bool       // a member may run another program
	compared  raft.Index // the early writes up to this entry hold nobody

	awaited        raft.Index // the entry that a check must cover; zero unless callers are held
	beganAt, askAt time.Duration

	passes         int // the holds that have ended in this process run
	suspendedUntil time.Duration
}

const (
	// After exactHoldsMax holds, a program evidently refuses commands without harm. A check for each would pause the group.
	exactHoldsMax = 3
	// suspensionFactor is the minimum suspension, as a multiple of the hold before it.
	suspensionFactor = 10
	// suspensionIntervals is the minimum suspension, in check intervals.
	suspensionIntervals = 4
)

func (h *writeHold) update(now time.Duration) {
	r := h.r
	if !r.replay.early.enabled {
		return
	}
	if h.awaited != 0 {
		h.pursue(now)
	}
	last := r.replay.early.writes().Last
	switch {
	case !h.hasRivals || now < h.suspendedUntil || r.checkLeader.isAlone() || r.guard.refusal != nil:
		h.compared, h.awaited = max(h.compared, last), 0
		r.applier.HoldEarlyWrites(0)
		return
	case last <= h.compared:
		h.awaited = 0
	case h.awaited == 0:
		h.awaited, h.beganAt, h.askAt = last, now, now
		h.pursue(now)
	}
	r.applier.HoldEarlyWrites(h.compared + 1)
}

// pursue asks for the check, or gives it up. A member that is down must not stop the others.
func (h *writeHold) pursue(now time.Duration) {
	r := h.r
	hasCaughtUp := r.replay.early.hasCaughtUp()
	isReplaying := !hasCaughtUp && len(r.execution.jobs) > 0
	isHashingFirstTime := r.hashes.cost == 0 && len(r.hashes.running) > 0
	if isReplaying || isHashingFirstTime {
		h.beganAt = now
	}
	if now >= h.beganAt+r.checks.usualDuration() {
		h.hasRivals = false // The next check that reaches one sets it again.
		h.pass(now, h.awaited)
		return
	}
	if now < h.askAt {
		return
	}
	h.askAt = now + r.group.HeartbeatInterval
	covers := func(own *ownCheck) bool { return own.request.Action != "" && own.request.Index >= h.awaited }
	if hasCaughtUp && !slices.ContainsFunc(r.checks.own, covers) {
		r.checks.askForCheckNow()
	}
}

// pass ends the hold for the writes up to an entry.
func (h *writeHold) pass(now time.Duration, index raft.Index) {
	r := h.r
	h.compared, h.awaited = max(h.compared, index), 0
	h.passes++
	pause := max(suspensionFactor*(now-h.beganAt), time.Duration(hashPauseFactors[hashForCheck])*r.hashes.cost)
	if h.passes >= exactHoldsMax || pause > r.group.CheckInterval {
		h.suspendedUntil = now + max(pause, suspensionIntervals*r.group.CheckInterval)
	}
}

// conclude ends the hold if a check has covered it. If the states differ, the guard stops the replica in the same turn.
func (h *writeHold) conclude(check *wire.CheckRequest, own *wire.CheckReport, members raft.Membership) {
	if !h.r.replay.early.enabled {
		return
	}
	hasRival, hasAgreed, awaitsTable := false, false, h.r.replay.early.awaitsTable()
	for i := range check.Reports {
		peer := &check.Reports[i]
		// One executable may hold both programs, so an equal build is no sign of the same refusals.
		mayLackTable := awaitsTable && peer.EarlyWrite == 0 && peer.Replica != own.Replica
		if compare.IsMember(members, peer.Replica) && (compare.IsRival(own, peer) || mayLackTable) {
			hasRival, hasAgreed = true, hasAgreed || compare.AgreeAcrossBuilds(own, peer)
		}
	}
	isComplete := len(compare.Unchecked(check, members)) == 0
	if hasRival || isComplete {
		h.hasRivals = hasRival
	}
	if h.awaited != 0 && check.Index >= h.awaited && (hasAgreed || isComplete) {
		h.pass(h.r.now, check.Index)
	}
}

func (h *writeHold) deadline() time.Duration {
	switch {
	case h.awaited != 0:
		return h.askAt
	case h.suspendedUntil > h.r.now:
		return h.suspendedUntil
	}
	return raft.Never
}
