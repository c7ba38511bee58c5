package engine

import (
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/server"
)

// Half of the runs with restored volumes end with a third cluster, whose stores are put back to old copies at random
// (design/consensus.md#old-copies). No write may be lost there, so rule 150 applies to every read, and no replica may stop.
var (
	checkNoFalseCopy = &check{155, "only a store that has lost durable writes is taken for an old copy", nil}
	checkHistoryKept = &check{156, "a history that its servers have had time to record is never overwritten", nil}
)

func reportsOldCopy(e *server.Event) bool {
	return e.Kind == server.EventProblem && strings.Contains(e.Err.Error(), "an old copy of its data directory")
}

// checkOldCopyReport checks a report in a run whose stores are not put back.
func (o *groupOracle) checkOldCopyReport(r *replica, e *server.Event) {
	mayHaveLostWrites := func(h *host) bool { return h.id == e.Server && (h.losesWrites || h.logCorrupted) }
	if reportsOldCopy(e) && !slices.ContainsFunc(o.world.hosts, mayHaveLostWrites) {
		o.world.fail(checkNoFalseCopy, "server %v group %d: %s", r.host, o.group, firstLine(e.Err))
	}
}

func (w *world) runOldCopies() {
	w.runVolumes(155, func(v *volumeRun) {
		v.write(1)
		v.settle(v.world.hosts)
		for range 1 + v.rand.IntN(2) {
			if v.rand.IntN(3) == 0 {
				v.startOnVolumesOfAllAges()
			} else {
				v.revertOneStore()
			}
			v.write(1)
			v.settle(v.world.hosts)
		}
	})
}

// awaitRecords lets the running hosts catch up, and gives them the time that the manual says they need to remember that.
func (v *volumeRun) awaitRecords(running []*host) {
	w := v.world
	v.settle(running)
	var timeout time.Duration
	for _, h := range running {
		for _, r := range h.replicas {
			timeout = max(timeout, r.core.Status().ElectionTimeoutMax)
		}
	}
	const timeouts, pausePerGroup = 20, 25 // The second is for the slowest disk. Lost notices are repeated after ten timeouts.
	w.runUntil(w.now + timeouts*timeout + time.Duration(w.plan.Groups)*(time.Second+pausePerGroup*timeout))
}

// revertOneStore lets a bare majority acknowledge writes, and then puts one of its stores back. The servers that have missed
// the writes start first, with that copy.
func (v *volumeRun) revertOneStore() {
	w, hosts := v.world, v.shuffledHosts()
	minority := (len(hosts) - 1) / 2
	absent, majority := hosts[:minority], hosts[minority:]
	victim := majority[0]
	image := victim.store.crash()
	v.advance(hosts)
	v.awaitRecords(hosts)
	heal := func() {}
	if v.rand.IntN(2) == 0 {
		v.powerOff(absent)
	} else {
		isAbsent := func(number int) bool { return slices.Contains(absent, w.hosts[number-1]) }
		heal = w.net.addCut(func(from, to int) bool { return isAbsent(from) != isAbsent(to) })
	}
	v.write(1 + v.rand.IntN(3))
	v.awaitRecords(majority) // An absent leader steps down meanwhile. It would otherwise flag the copy's log as lost.
	v.powerOff(majority)
	heal()
	w.traceBoth("server %v is put back to an old copy", victim)
	victim.store = image
	first := append(slices.Clone(absent), victim)
	for range 1 + v.rand.IntN(3) { // Restarts clear nothing.
		v.powerOn(slices.DeleteFunc(slices.Clone(first), func(h *host) bool { return h.up }))
		w.runUntil(w.now + 8*w.plan.ElectionTimeoutMax)
		for _, h := range first {
			for _, r := range h.replicas {
				v.read(r, func() {})
			}
		}
		w.runUntil(w.now + 2*w.plan.ElectionTimeoutMax)
		v.powerOff([]*host{pick(v.rand, first...)})
	}
	v.powerOn(slices.DeleteFunc(hosts, func(h *host) bool { return h.up }))
	v.settle(w.hosts)
}

// startOnVolumesOfAllAges gives each server an image from another moment. Only a unanimous election can succeed then.
func (v *volumeRun) startOnVolumesOfAllAges() {
	hosts, images := v.shuffledHosts(), map[*host]*store{}
	for _, h := range hosts {
		v.advance(hosts)
		v.awaitRecords(hosts)
		images[h] = h.store.crash()
	}
	v.powerOff(hosts)
	v.world.traceBoth("all volumes are restored; from the oldest to the newest, they are those of %v", hosts)
	for _, h := range hosts {
		h.store = images[h]
	}
	v.powerOn(hosts)
	v.settle(hosts)
}

// checkLateHostsStopped checks that no leader has overwritten the history of the late hosts, even if it has compacted its log.
func (v *volumeRun) checkLateHostsStopped() {
	for _, h := range v.late {
		for _, r := range h.replicas {
			if v.world.failure == nil && r.core.Err() == nil {
				v.world.fail(checkHistoryKept, "server %v group %d follows the other history", h, r.group)
			}
		}
	}
}
