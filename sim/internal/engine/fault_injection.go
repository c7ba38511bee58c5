package engine

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// faultTarget returns the server that a fault is aimed at. It returns nil if the fault is aimed at a leader and the
// group has none.
func (w *world) faultTarget(f *Fault) *host {
	if f.Server != leaderServer {
		return w.hosts[f.Server%len(w.hosts)]
	}
	var found *host
	term := raft.Term(0)
	for _, h := range w.hosts {
		if !h.up {
			continue
		}
		s := &h.replicas[f.N%w.plan.Groups].seen
		if s.role == raft.RoleLeader && s.term > term && !s.stopped {
			found, term = h, s.term
		}
	}
	return found
}

// injectFault injects a fault and counts it. The fault is shortened so that it ends with the fault phase at the latest.
func (w *world) injectFault(f *Fault) {
	h := w.faultTarget(f)
	if h == nil || w.faultsEnded {
		return
	}
	end := startTime + w.plan.Trouble
	if w.now+f.For > end {
		short := *f
		short.For = max(0, end-w.now)
		f = &short
	}
	if !w.applyFault(f, h) {
		return
	}
	w.faults++
	w.counts.faults[f.Kind]++
	w.traceBoth("FAULT %v (server %v)", f, h)
}

// startScenario replaces some faults with a scenario, depending on Fault.N, and reports whether it did.
func (w *world) startScenario(f *Fault, h *host) bool {
	switch f.Kind {
	case FaultIsolate:
		if f.N%3 == 2 {
			w.stepDownWhileIsolated(h, f)
		}
		return f.N%3 == 1 && w.startStaleAckScenario(f)
	case FaultPartition:
		return f.N%2 == 1 && w.startStaleAckScenario(f)
	case FaultDelay:
		return f.N%2 == 1 && w.startLateReadIndexScenario(f)
	case FaultCrash:
		return f.N%3 == 1 && w.startLostPromiseScenario(f)
	case FaultClock:
		return f.N%3 != 0 && w.startClockSkewScenario(f)
	case FaultPause:
		return f.N%4 == 0 && w.startStaleHeartbeatScenario(f)
	case FaultSlowApply:
		return f.N%3 == 0 && w.startSlowFollowersScenario(f)
	}
	return false
}

// applyFault carries out a fault, and reports whether the fault was applicable.
func (w *world) applyFault(f *Fault, h *host) bool {
	if w.startScenario(f, h) {
		return true
	}
	if end := w.startNetworkFault(f, h.number); end != nil {
		w.after(f.For, func() {
			if !w.faultsEnded {
				end()
			}
		})
		return true
	}
	switch f.Kind {
	case FaultCrashAll:
		for _, other := range w.hosts {
			other.crash(f.For/2 + randomDuration(w.jobRand, f.For+1))
		}
		return true
	case FaultBreak, FaultStall, FaultSleep:
		return w.injectClientFault(f)
	case FaultWipe, FaultRotLog, FaultRotSyncMarker, FaultRotIdentity, FaultRotSnapshot, FaultRollback, FaultTail, FaultFakeSync, FaultLostWrite, FaultStrayWrite,
		FaultLostState:
		if !h.canDamageStore() || h.damage != nil || h.losesWrites || h.formatCount > 1 || !h.injectStoreFault(f) {
			return false
		}
		h.countsAsDamaged = true
		return true
	}
	// FaultSlowDisk and FaultHungDisk also apply to a server that is down: they delay its next start.
	down := !h.up && h.damage == nil && (f.Kind == FaultSlowDisk || f.Kind == FaultHungDisk)
	if !h.up && !down || h.restartPending {
		return false
	}
	switch f.Kind {
	case FaultSlowDisk, FaultHungDisk, FaultSaveError, FaultCompactError, FaultReadError, FaultSnapshotError, FaultPowerCut,
		FaultHungSave, FaultStartError, FaultFull:
		return h.injectDiskFault(f)
	case FaultCrash:
		h.downtime = f.For
		h.crashCountdown, h.killOnly = max(1, f.N), f.X < 0.25
		if f.N == 0 {
			h.countEffect()
		}
	case FaultPause:
		h.pause(f.For)
	case FaultClock:
		h.setClockRate(f.X)
		w.after(f.For, func() { h.setClockRate(1) })
	case FaultSlowApply:
		h.applySlowdown = f.X
		w.after(f.For, func() { h.applySlowdown = 0 })
	case FaultHungApply:
		w.hangMachines(f, h)
	case FaultSnapshot:
		for _, r := range h.replicas {
			r.inputs.TakeSnapshot(ignoredResult{})
			r.scheduleTurn()
		}
	}
	return true
}

// ignoredResult is a Completion that discards its result.
type ignoredResult struct{}

// Complete implements server.Completion.
func (ignoredResult) Complete([]byte, error) {}

var _ server.Completion = ignoredResult{}

// pause suspends the server's process for d. The server's clock keeps running.
func (h *host) pause(d time.Duration) {
	h.pausedUntil = max(h.pausedUntil, h.world.now+d)
	for _, r := range h.replicas {
		r.nonVoterLeaderSince, r.saveWaitSince = 0, h.localTime()+time.Duration(float64(h.pausedUntil-h.world.now)*h.clockRate)
		if r.seen.role == raft.RoleLeader && d > h.world.plan.ElectionTimeoutMin {
			h.world.countSituation(sawPauseOfLeader)
			if r.seen.lease {
				h.world.countSituation(sawLeasePaused)
			}
		}
	}
}

func (h *host) injectDiskFault(f *Fault) bool {
	w := h.world
	if h.store.memoryLog != nil && h.logsBeforeFault != nil {
		// Skip the fault: an in-memory log that has failed could not sync its writes later, which a disk with faked
		// syncs may have to do.
		return false
	}
	switch f.Kind {
	case FaultSlowDisk:
		h.diskSlowdown = f.X
		w.after(f.For, func() { h.diskSlowdown = 0 })
	case FaultHungDisk:
		h.diskHungUntil = max(h.diskHungUntil, w.now+f.For)
	case FaultSaveError, FaultCompactError, FaultReadError: // A read error during an apply also stops the replica.
		h.expectedDiskError, h.downtime = errDisk, f.For
		h.store.injectLogError(f)
	case FaultSnapshotError:
		h.expectedDiskError = errDisk // A failed restore stops the replica.
		disk := h.store.disk
		if f.X < 0.2 {
			disk.syncFailCountdown, disk.syncFailSuffix, disk.rand = 1+f.N%3, ".partial", w.diskRand
			break
		}
		disk.failAt(f.N, f.failsOnce())
		w.after(f.For, func() { disk.failAt(0, false) })
	case FaultPowerCut:
		h.downtime = f.For
		h.store.disk.rand = w.diskRand
		if f.N > 6 && h.store.memoryLog == nil {
			// Cut the power just after a new segment is created, where the order of writes matters most.
			h.store.disk.countdownAtNewSegment = f.N - 6
			break
		}
		h.store.disk.powerCutCountdown = f.N
	case FaultHungSave:
		h.saveHungUntil = max(h.saveHungUntil, w.now+f.For)
	case FaultStartError:
		h.startError, h.startErrorOnce = f.N, f.failsOnce()
		h.crash(f.For)
	case FaultFull:
		h.fillDisk(f.For)
	}
	return true
}

// fillDisk makes the disk full for d.
func (h *host) fillDisk(d time.Duration) {
	h.store.setFull(true)
	h.expectedDiskError = errFull
	h.world.after(d, func() {
		if h.store.disk.full {
			h.world.countSituation(sawSpaceFreed)
			h.store.setFull(false)
		}
	})
}

// canDamageStore reports whether a fault may damage this server's store. Unless the plan is lossy, a majority of every
// voter set must stay intact. No store is damaged before every group has had a leader, because bootstrap needs all
// initial members.
func (h *host) canDamageStore() bool {
	w := h.world
	for _, o := range w.oracle.groups {
		if o.termMax == 0 {
			return false
		}
	}
	for _, o := range w.oracle.groups {
		for _, m := range slices.Concat(o.liveMemberships(), o.requestedMemberships()) {
			for _, half := range voterSets(m) {
				if h.isAmong(half) && !w.plan.Lossy && w.hasTooMuchDamage(half, h) {
					return false
				}
			}
		}
	}
	return true
}

// hasTooMuchDamage reports whether the undamaged voters are no majority, or are only witnesses. The host next, if not nil,
// counts as damaged too.
func (w *world) hasTooMuchDamage(voters []raft.Member, next *host) bool {
	isUndamaged := func(h *host) bool { return !h.countsAsDamaged && h != next }
	damaged := 0
	for _, v := range voters {
		if !isUndamaged(w.hostOf(v)) {
			damaged++
		}
	}
	return damaged > (len(voters)-1)/2 || w.plan.hasWitnesses() && !w.hasFullVoter(voters, isUndamaged)
}

// hasLastInitialStore reports whether all other initial members have been wiped. Wiping this store too would bootstrap
// the group a second time.
func (h *host) hasLastInitialStore() bool {
	for _, other := range h.world.hosts[:h.world.plan.Servers] {
		if other != h && other.formatCount == 1 {
			return false
		}
	}
	return true
}

func (w *world) injectClientFault(f *Fault) bool {
	done := false
	for k, c := range w.clients {
		if f.N%3 != 0 && k != f.N%len(w.clients) {
			continue
		}
		done = true
		switch f.Kind {
		case FaultBreak:
			for _, conn := range c.conns {
				conn.disconnect()
			}
		case FaultStall:
			c.stalledUntil = max(c.stalledUntil, w.now+f.For)
		case FaultSleep:
			c.asleepUntil = max(c.asleepUntil, w.now+f.For)
		}
	}
	return done
}
