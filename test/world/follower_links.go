//go:build linux

package world

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// cutFollowerLinks breaks links between servers that do not lead group 1, in one direction or in both. If the settled verdict
// still promises to survive failures, that many servers stop, and writes must go on. `member wait` must fail if the
// verdict has dropped.
func (w *world) cutFollowerLinks() {
	voters := w.prepareSickLink()
	if voters == nil {
		return
	}
	defer w.disturbArchive()()
	leader := w.leader()
	before := w.promisedFailures(w.must("status", w.cluster.file))
	var ends []*server
	for range 1 + w.random.IntN(2) {
		ends = shuffled(w, without(w.cluster.servers, leader))[:2]
		if w.oneIn(2) {
			w.logf("  servers %v cannot reach each other", ends)
			defer separate(ends[0].machine, ends[1].machine)()
		} else {
			w.logf("  server %v cannot reach server %v", ends[0], ends[1])
			defer ends[0].machine.Block(ends[1].machine)()
		}
	}
	w.allow(time.Minute)
	voters = w.voters()                          // A spare may have taken a vote.
	output, _ := w.try("status", w.cluster.file) // It may fail, because other groups may have their leaders at a broken link.
	promised := w.promisedFailures(output)
	if promised < before && strings.Contains(output, "has no connection with another running voter") {
		if waited, err := w.try("member", "wait", w.cluster.file, "--timeout", "10s"); err == nil {
			w.fail(ruleTruth, "member wait ignores a broken link", waited+output)
		}
	}
	// Stop the ends of a broken link last, because without one of them the link does no harm.
	down := slices.Concat(shuffled(w, without(voters, ends...)), ends)[:promised]
	w.logf("  stopping %v", down)
	w.kill(down...)
	for group := 0; promised > 0 && group < len(w.ledgers); group++ {
		if err := w.eventually(func() error { return w.service.writer.writeOnce(group, w.callMax()) }); err != nil {
			w.fail(ruleTruth, "the cluster survives fewer failures than its verdict says", fmt.Errorf("%w\n%s", err, output))
		}
	}
	w.start(down...)
}

// promisedFailures is like claimedFailures, but a verdict that finds a defect in a shard promises nothing for the shards.
func (w *world) promisedFailures(status string) int {
	if strings.Contains(status, "shards have a replica") || strings.Contains(status, "shards are stopped") {
		return 0
	}
	return w.claimedFailures(status)
}
