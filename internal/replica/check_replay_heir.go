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
	heirPostponed // only an activation waits, and asks for a check once it is due
)

// isHeir reports whether the state is the predecessor's up to an entry, and has not been compared with all voters since.
func (h *heirCheck) isHeir() bool { return h.r.replay.record.Inherited != 0 }

// isOpen reports whether a check may still stop this heir.
func (h *heirCheck) isOpen() bool {
	return h.isHeir() && !h.r.replay.rejectsProgram() && !h.r.replay.stopsReplica()
}

func (h *heirCheck) isAwaited() bool { return h.isOpen() && h.stage != heirPostponed }

func (h *heirCheck) isPostponed() bool { return h.isOpen() && h.stage == heirPostponed }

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
		h.stage = heirPostponed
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
	if peer, hasExecuted := compare.DiffersFromHeir(own, check.Reports); peer != 0 && r.guard.acceptsProof() {
		d := wire.ReplayDifference{Last: check.Index, Proven: true, FoundBy: peer}
		if hasExecuted {
			d.FoundBy = 0
		}
		r.replay.peers.reject(d)
		return true
	}
	switch index := compare.InheritedWith(own, check.Reports); {
	case own.Build != r.checks.build: // The report is from before this start.
	case !own.IsHeir && index == 0:
	case lacksHash(check, voters):
		h.stage = heirPostponed // Asking again would not bring that voter back.
		r.replay.keepInheritance(index)
	default:
		r.replay.endInheritance()
	}
	return false
}

// keepInheritance saves the evidence for a voter that has missed a check, and may execute the inherited entries itself. All replicas
// that agree take the same entry, so that a later difference between them does not look like that of an heir.
func (c *replayChecks) keepInheritance(index raft.Index) {
	c.peers.confirmed = max(c.peers.confirmed, index)
	if c.record.Inherited != c.peers.confirmed {
		c.inherit(c.peers.confirmed)
		c.writeSoon(c.r.now)
	}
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
