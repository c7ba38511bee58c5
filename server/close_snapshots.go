package server

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// The next start may run a new release, which could execute old entries differently. So Close takes a snapshot of each
// statemachine.Inspector. Where it cannot, it stores a state hash, which the next start compares (decision 108).
const (
	// closeSnapshotTimeMax limits the time that Close spends on this, for all groups together.
	closeSnapshotTimeMax = time.Second
	// closeSnapshotsMax is the number of groups that work at once. It bounds the work that is left when the time is up.
	closeSnapshotsMax = 8
	// A snapshot is assumed to take as long as hashesPerSnapshot state hashes.
	hashesPerSnapshot = 3
	// snapshotTimePerByte is the assumed speed of a state machine that has not been measured: 4 MiB a second.
	snapshotTimePerByte = time.Second / (4 << 20)
)

// snapshotBeforeClose lets the replicas protect their latest entries, and waits for them for a limited time.
func (s *Server) snapshotBeforeClose(c *shutdownWaiter) {
	groups := slices.DeleteFunc(slices.Clone(s.sortedGroups()), func(g *group) bool { return !g.replica.applier.Program().IsLayer() })
	if len(groups) == 0 || c.timedOut {
		return
	}
	timeout := min(closeSnapshotTimeMax, s.options.CloseTimeout/4)
	deadline := s.clock.Now() + timeout
	timer, stop := s.clock.NewTimer(timeout)
	defer stop()
	select {
	case <-runAsync(func() { s.requestCloseSnapshots(groups, deadline) }):
	case <-timer: // the remaining requests are completed when their replicas stop
	case <-c.timeout:
		c.timedOut = true
	}
}

// requestCloseSnapshots begins with the groups that a restart would replay the most entries for.
func (s *Server) requestCloseSnapshots(groups []*group, deadline time.Duration) {
	replayBytes := make(map[*group]int64, len(groups))
	for _, g := range groups {
		replayBytes[g] = g.replica.replayBytes()
	}
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Compare(replayBytes[b], replayBytes[a]) })
	for batch := range slices.Chunk(groups, closeSnapshotsMax) {
		var left sync.WaitGroup
		left.Add(len(batch))
		for _, g := range batch {
			s.submitAdmin(g.id, adminRequest{kind: adminClose, deadline: deadline, done: waitGroupCompletion{&left}})
		}
		left.Wait()
		if s.clock.Now() >= deadline {
			return
		}
	}
}

// closeSnapshot is a replica's side of snapshotBeforeClose.
type closeSnapshot struct {
	basePart
	begun  bool // the server is closing, so compaction is left to the next start
	done   Completion
	until  time.Duration
	index  raft.Index // the last entry to protect
	ending bool       // no snapshot is awaited any more

	compactionDue bool
}

func (c *closeSnapshot) start(now time.Duration, o adminRequest) {
	r := c.r
	c.begun, c.done, c.until, c.index = true, o.done, o.deadline, r.nextToApply-1
	if r.hasState() && r.applier.Rules().Level >= 2 && c.hasTimeFor(now, hashesPerSnapshot) {
		r.snapshots.suggest(c.index)
	}
}

// hasTimeFor reports whether the time that is left suffices for a number of state hashes. It must estimate that, because
// a call to the state machine cannot be cancelled. The state may have grown since it was measured, but encoding the growth
// is unlikely to take much longer than executing it did.
func (c *closeSnapshot) hasTimeFor(now time.Duration, hashes int) bool {
	r := c.r
	cost, executed := r.hashes.lastTook, r.hashes.executedSince
	if cost == 0 {
		cost = max(r.snapshots.duration, time.Duration(r.snapshots.bytes)*snapshotTimePerByte) / hashesPerSnapshot
		executed = r.snapshots.replayTime
	}
	return now+time.Duration(hashes)*cost < c.until && executed < r.shared.options.CloseTimeout/4
}

func (c *closeSnapshot) turn(now time.Duration) {
	r, newest := c.r, c.r.snapshots.newestIndex
	if c.compactionDue && r.hasState() && r.applied >= newest {
		c.compact()
	}
	switch {
	case c.done == nil || c.ending:
	case !r.hasState() || newest >= c.index:
		c.finish(now)
	case r.applied < c.index, r.snapshots.running && c.hasTimeFor(now, hashesPerSnapshot):
	case r.replay.enabled && c.hasTimeFor(now, 1):
		c.ending = true
		r.hashes.addObserveJob(true, hashOnRequest, func(now time.Duration, o apply.Observation) {
			r.replay.add(now, o)
			c.finish(now)
		})
	default:
		c.finish(now)
	}
}

// finish answers Close once the hashes and findings of the replay checks are stored.
func (c *closeSnapshot) finish(now time.Duration) {
	c.ending = true
	c.r.replay.flush(now, func(time.Duration) {
		if c.r.wayBack.detached > c.r.snapshots.newestIndex {
			c.r.wayBack.detach(0, func() { c.stop(nil) }) // Remove the file, because release 0.3.0 would give it to the readers of a feed.
		} else {
			c.stop(nil)
		}
	})
}

func (c *closeSnapshot) stop(why error) {
	if done := c.done; done != nil {
		c.done = nil
		c.r.answer(done, nil, why)
	}
}

// compactAfterStart requests a compaction. Without it, a server that restarts more often than it takes routine snapshots
// would keep its whole log, and one snapshot for each restart.
func (c *closeSnapshot) compactAfterStart() { c.compactionDue = true }

func (c *closeSnapshot) compact() {
	r := c.r
	c.compactionDue = false
	if r.applier.Rules().Level < 2 {
		return
	}
	r.retention.measureLog()
	r.addJob(&funcJob{
		what: "wait for the size of the log", lane: queueSnapshot, smallWrite: true,
		run: func() error { return nil },
		then: func(now time.Duration, _ *funcJob) {
			if r.snapshots.canStart() {
				r.retention.startCompaction(now, r.snapshots.newestIndex, jobPace{routine: true})
			}
		},
	})
}
