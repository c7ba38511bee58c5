//go:build linux

package world

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// This file has the moves in which one server's link passes heartbeats, but is of little use.

// prepareSickLink returns the voters of a healthy cluster, or nil if the others could not do without one of them.
func (w *world) prepareSickLink() []*server {
	w.growTo(3)
	w.settle()
	if voters := w.voters(); len(voters) >= 3 && len(fullServers(voters)) >= 2 {
		return voters
	}
	return nil
}

// hasSlowAmongFast reports whether the environment itself may make a leader give way: one server is far from two that are
// close to each other.
func (w *world) hasSlowAmongFast() bool {
	for _, s := range w.cluster.servers {
		far := slices.DeleteFunc(w.machinesBut(s), func(m *virtual.Machine) bool {
			return w.linkBetween(s.machine, m).RoundTrip < 450*time.Millisecond
		})
		for k, a := range far {
			if slices.ContainsFunc(far[:k], func(b *virtual.Machine) bool { return w.linkBetween(a, b).RoundTrip <= w.link.RoundTrip/4 }) {
				return true
			}
		}
	}
	return false
}

// dropLargePackets gives one voter a wrong MTU. Large writes must continue, and the verdict must stay true.
func (w *world) dropLargePackets() {
	voters := w.prepareSickLink()
	if voters == nil {
		return
	}
	defer w.disturbArchive()()
	sick := pick(w, w.leader(), pick(w, voters...))
	w.logf("  large packets between server %v and the others vanish", sick)
	defer sick.machine.DropLargePackets(w.machinesBut(sick)...)()
	storeIn := func(group int) error {
		return w.eventually(func() error { _, err := w.store(group, 0, 3000, w.callMax()); return err })
	}
	for group := range w.ledgers {
		w.require(storeIn(group), ruleProgress, "one server with a wrong MTU stops a group")
	}
	w.allow(40 * time.Second)
	output, _ := w.try("status", w.cluster.file) // It may fail, because the servers report the MTU as a problem.
	down := shuffled(w, without(voters, sick))[:w.claimedFailures(output)]
	w.logf("  stopping %v", down)
	w.kill(down...)
	if err := storeIn(0); err != nil {
		w.fail(ruleTruth, "the cluster survives fewer failures than its verdict says", fmt.Errorf("%w\n%s", err, output))
	}
	w.start(down...)
}

// slowDownLeader lets a queue grow on the uplink of group 1's leader. Writes to all groups must become fast, and stay so.
func (w *world) slowDownLeader() {
	if w.prepareSickLink() == nil {
		return
	}
	defer w.disturbArchive()()
	sick, delay := w.leader(), time.Second
	if w.slowTiming {
		delay *= 2
	}
	w.logf("  the packets of server %v take up to %v", sick, delay)
	defer func() { sick.machine.NetworkDelay = 0 }()
	for sick.machine.NetworkDelay < delay {
		sick.machine.NetworkDelay += delay / 50
		time.Sleep(200 * time.Millisecond)
	}
	deadline := w.Elapsed() + w.taskMax()
	for fastSince := w.Elapsed(); w.Elapsed()-fastSince < time.Minute; time.Sleep(2 * time.Second) {
		for group := range w.ledgers {
			began := w.Elapsed()
			err := w.service.writer.writeOnce(group, w.callMax())
			if err != nil || w.Elapsed()-began >= delay {
				fastSince = w.Elapsed()
			}
			if fastSince > deadline {
				w.fail(ruleProgress, "one slow server keeps a group slow", fmt.Sprintf("%s: %v (%v)", w.ledgers[group].name, fastSince-began, err))
			}
		}
	}
}
