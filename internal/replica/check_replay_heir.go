package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// heirCheck compares a state that this build has inherited from its predecessor (design/faulty-releases.md#heirs). Peers that got
// the build earlier have executed the latest entries themselves, and after the last restart of a rollout only this state can
// show that they were wrong. No caller waits for the check, but member wait and an activation do.
type heirCheck struct {
	r         *Replica
	stage     heirStage
	askAt     time.Duration
	waitUntil time.Duration
}

type heirStage uint8

const (
	heirCatchingUp heirStage = iota
	heirWaiting
	heirNoLongerAwaited // a later check may still compare the state
)

// isHeir reports whether the state is the predecessor's up to an entry, and has not been compared since.
func (h *heirCheck) isHeir() bool { return h.r.replay.record.Inherited != 0 }

func (h *heirCheck) isAwaited() bool {
	isDecided := h.r.replay.rejectsProgram() || h.r.replay.stopsReplica()
	return h.isHeir() && h.stage != heirNoLongerAwaited && !isDecided
}

func (h *heirCheck) turn(now time.Duration) {
	r := h.r
	switch {
	case !h.isAwaited() || r.replay.peers.isPending(): // That comparison asks for a check itself.
	case h.stage == heirCatchingUp:
		if r.replay.peers.hasCaughtUp() {
			h.beginWaiting(now)
		}
	case len(r.hashes.running) > 0:
		h.waitUntil = max(h.waitUntil, now+r.checks.usualDuration())
	case now >= h.waitUntil:
		h.stage = heirNoLongerAwaited
	case now >= h.askAt: // An election drops the request.
		h.askAt = now + r.timeoutMax() + r.hashes.cost
		r.checks.askForCheckNow()
	}
}

func (h *heirCheck) beginWaiting(now time.Duration) {
	r := h.r
	if r.checkLeader.isAlone() {
		r.replay.endInheritance()
		return
	}
	h.stage, h.askAt, h.waitUntil = heirWaiting, now, now+r.checks.usualDuration()
	if cycle := r.checks.cycle(); cycle != 0 { // With many groups, the automatic check after a restore must do.
		h.askAt = raft.Never
		h.waitUntil = max(now, r.checks.beginAt()) + 2*cycle + r.group.CheckInterval + r.checks.usualDuration()
	}
}

func (h *heirCheck) deadline() time.Duration {
	switch {
	case !h.isAwaited() || h.stage != heirWaiting || h.r.replay.peers.isPending():
		return raft.Never
	case len(h.r.hashes.running) > 0: // Its end causes a turn.
		return raft.Never
	}
	return min(h.askAt, h.waitUntil)
}

// conclude stops both sides of a difference from an heir, and reports whether it has. A majority must not decide there.
func (h *heirCheck) conclude(check *wire.CheckRequest, own *wire.CheckReport, voters []raft.Member) (hasStopped bool) {
	r := h.r
	if peer := compare.DiffersFromHeir(own, check.Reports); peer != 0 && r.guard.acceptsProof() {
		d := wire.ReplayDifference{Last: check.Index, Proven: true, FoundBy: peer}
		if own.Confirmed < compare.LatestInherited(own, check.Reports) {
			d.FoundBy = 0 // This replica has executed those entries.
		}
		r.replay.peers.reject(d)
		return true
	}
	switch {
	case !own.IsHeir:
	case compare.IsConfirmed(own, check.Reports, 0), !lacksHash(check, voters):
		r.replay.endInheritance()
	default: // Asking again would not bring a member back.
		h.stage = heirNoLongerAwaited
	}
	return false
}

// inherit records that the state after index is the predecessor's. That needs no write of its own: until the record names this
// build, each start finds it again.
func (c *replayChecks) inherit(index raft.Index) {
	if c.r.inspection.isLayer {
		c.record.Inherited = index
	}
}

func (c *replayChecks) endInheritance() {
	if c.record.Inherited != 0 {
		c.record.Inherited = 0
		c.writeSoon(c.r.now)
	}
}
