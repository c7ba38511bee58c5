package replica

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// The next start may run a new release, which could execute old entries differently. So Close takes a snapshot of each
// statemachine.Inspector. Where it cannot, it asks for a seal, which the next start compares (design/upgrades.md#replays).
const (
	// A snapshot that has not been measured is assumed to take as long as hashesPerSnapshot state hashes.
	hashesPerSnapshot = 3
	// snapshotTimePerByte is the assumed speed of a state machine that has not been measured: 4 MiB a second.
	snapshotTimePerByte = time.Second / (4 << 20)
	// SyncsPerFile is the number of syncs for one snapshot file or record. Writing a snapshot includes the feed's
	// record.
	SyncsPerFile = 3
	// A snapshot of tables is sure to fit if the remaining time is rowsTimeMargin times its estimate.
	rowsTimeMargin = 16
)

// closeBudget is the time that the groups of a server have for their last snapshots.
type closeBudget struct {
	until    time.Duration
	syncTime time.Duration
	// reserved is the estimated duration of the running steps. They add up, because the groups may share a lock or a processor.
	reserved atomic.Int64
}

// ErrNoTimeForSnapshot is the outcome of a request for a last snapshot that could not finish in time.
var ErrNoTimeForSnapshot = errors.New("timing.close_timeout has left no time for the last snapshot")

// CloseSnapshotRequests returns a function that queues a replica's request for its last snapshot. All these requests
// share the time that is left. syncTime is the duration of a sync of the log.
func CloseSnapshotRequests(until, syncTime time.Duration) func(*Inputs, Completion) {
	budget := &closeBudget{until: until, syncTime: syncTime}
	return func(in *Inputs, done Completion) {
		in.adminRequests = append(in.adminRequests, adminRequest{kind: adminClose, budget: budget, done: done})
	}
}

// closeSnapshot is a replica's side of snapshotBeforeClose.
type closeSnapshot struct {
	basePart
	begun    bool // the server is closing, so compaction and routine hashes are left to the next start
	done     Completion
	budget   *closeBudget
	reserved time.Duration // this replica's part of budget.reserved
	index    raft.Index    // the last entry to protect
	skipped  error         // set if the time was too short

	hasAskedSeal   bool
	awaitsSeal     bool
	tried          bool // the last snapshot was started or left out
	starting       bool // it is being started
	hashesSnapshot bool // the time also suffices for its hash
	ending         bool // no snapshot is awaited any more

	compactionDue bool
}

func (c *closeSnapshot) start(o adminRequest) {
	c.begun, c.done, c.budget, c.index = true, o.done, o.budget, c.r.nextToApply-1
}

// allowsSnapshot keeps other snapshots from starting during Close, because they may not fit into its time.
func (c *closeSnapshot) allowsSnapshot() bool { return !c.begun || c.starting }

func (c *closeSnapshot) syncTime() time.Duration {
	return max(c.budget.syncTime, c.r.node.Status().SyncTime)
}

// estimate returns generous durations of a snapshot and of a state hash, without syncs. The state may have grown since it
// was measured, but encoding the growth is unlikely to take much longer than executing it did.
func (c *closeSnapshot) estimate() (snapshot, hash time.Duration) {
	r := c.r
	snapshot = time.Duration(r.snapshots.bytes) * snapshotTimePerByte
	if r.snapshots.measured {
		snapshot = c.measuredTime()
	}
	hash, executed := snapshot, r.snapshots.replayTime
	isHashMeasured := r.hashes.lastTook > 0
	isOnlyHashMeasured := isHashMeasured && !r.snapshots.measured
	// The hash's own duration counts, unless the last snapshot is a clearly more recent measurement.
	isHashRecent := isHashMeasured && r.hashes.executedSince <= executed+r.hashes.lastTook
	if isOnlyHashMeasured || isHashRecent {
		hash, executed = r.hashes.lastTook, r.hashes.executedSince
	}
	hasGrown := snapshot < hash/2 // A much slower hash means that the state has grown.
	if isOnlyHashMeasured || hasGrown {
		snapshot = hashesPerSnapshot * hash
	}
	var rows time.Duration
	if r.applier.Program().HasTables {
		// The hash reads no rows, so it predicts only the other fields. Execution beyond the setting is assumed to have
		// changed only rows.
		rows, executed = c.rowsTime(), min(executed, r.group.SnapshotReplayTime)
	}
	return max(snapshot*3/2+2*executed, rows*3/2), hash*3/2 + 2*executed
}

// measuredTime returns the duration of the last snapshot, without syncs.
func (c *closeSnapshot) measuredTime() time.Duration {
	return max(0, c.r.snapshots.duration-2*SyncsPerFile*c.syncTime())
}

// rowsTime returns the likely duration of a snapshot of tables, if all entries since the last one have added rows.
func (c *closeSnapshot) rowsTime() time.Duration {
	r := c.r
	added := rowsWriteTime(r.snapshots.logBytes, r.snapshots.replayTime)
	if r.snapshots.measured {
		return c.measuredTime() + added
	}
	return rowsWriteTime(r.snapshots.bytes, r.snapshots.restoreTime()) + added
}

// reserve reports whether some work, and the syncs of a number of files, fit into the time that is left. A step must not
// begin otherwise, because neither a call to the state machine nor a sync can be cancelled.
func (c *closeSnapshot) reserve(now, work time.Duration, files int) bool {
	all := time.Duration(c.budget.reserved.Add(int64(work)))
	if now+all+time.Duration(files*SyncsPerFile)*c.syncTime() >= c.budget.until {
		c.budget.reserved.Add(-int64(work))
		return false
	}
	c.reserved += work
	return true
}

func (c *closeSnapshot) release() {
	c.budget.reserved.Add(-int64(c.reserved))
	c.reserved = 0
}

func (c *closeSnapshot) turn(now time.Duration) {
	r, newest := c.r, c.r.snapshots.newestIndex
	if c.compactionDue && r.hasState() && r.applied >= newest {
		c.compact()
	}
	isCovered := newest >= c.index
	switch {
	case c.done == nil || c.ending:
	case !r.hasState():
		c.finish()
	case c.awaitsSeal:
	case !isCovered && (r.applied < c.index || len(r.hashes.running) > 0):
	case c.needsSealFirst(now, isCovered) && c.startSeal(now):
	case isCovered:
		c.finish()
	case r.snapshots.running || c.startSnapshot(now):
	case !c.startSeal(now):
		c.finish()
	}
}

// isOutOfTime reports whether Close must not wait for a seal any longer.
func (c *closeSnapshot) isOutOfTime(now time.Duration) bool {
	return c.begun && (c.r.leader == 0 || now >= c.budget.until)
}

// startSnapshot starts the last snapshot if that is possible, and reports whether it has.
func (c *closeSnapshot) startSnapshot(now time.Duration) bool {
	if c.tried || c.r.applier.Rules().Level < 2 {
		return false
	}
	c.tried = true
	const files = 3 // the snapshot, the feed's record, and the record of the snapshot's hash
	snapshot, hash := c.estimate()
	if !c.reserve(now, snapshot, files) {
		c.skipped = ErrNoTimeForSnapshot
		return false
	}
	c.starting = true
	if now >= c.r.hashes.readyAt[hashForSnapshot] {
		c.hashesSnapshot = c.reserve(now, hash, files)
	}
	c.r.snapshots.suggest(c.index)
	c.r.snapshots.turn(now)
	c.starting = false
	return c.r.snapshots.running
}

// needsSealFirst reports whether a snapshot does not suffice. This may be the last server with the trusted build, without which the
// others would seal their own state. Or a snapshot of tables may outlast Close, whereas their hash costs little.
func (c *closeSnapshot) needsSealFirst(now time.Duration, isCovered bool) bool {
	r := c.r
	if r.seals.own.IsSure() && (r.answers.isMixed() || r.outcomes.isAsked()) {
		return true
	}
	isSureToFit := !r.snapshots.running && now+rowsTimeMargin*c.rowsTime() < c.budget.until
	return !isCovered && !c.tried && r.applier.Program().HasTables && !isSureToFit
}

// startSeal asks for a seal of the executed entries if that is possible, and reports whether it has.
func (c *closeSnapshot) startSeal(now time.Duration) bool {
	r := c.r
	if c.hasAskedSeal || !r.seals.enabled || !r.seals.isInLog() || !r.seals.hasUnsealed() || c.isOutOfTime(now) {
		return false
	}
	c.hasAskedSeal = true
	c.release()
	if _, hash := c.estimate(); !c.reserve(now, hash, 1) {
		c.skipped = ErrNoTimeForSnapshot
		return false
	}
	c.awaitsSeal = true
	index := max(c.index, r.applied)
	r.seals.await(index, func() bool { return r.seals.own.Sealed >= index }, func() {
		c.awaitsSeal = false
		c.release()
	})
	return true
}

// finish answers Close once the findings of the seals are stored.
func (c *closeSnapshot) finish() {
	c.ending = true
	c.r.findings.flush(func() {
		if c.r.wayBack.detached > c.r.snapshots.newestIndex {
			// The file may lack data, and a recovery from the stopped server would find it.
			c.r.wayBack.detach(0, func() { c.stop(c.skipped) })
		} else {
			c.stop(c.skipped)
		}
	})
}

func (c *closeSnapshot) stop(why error) {
	if done := c.done; done != nil {
		c.done = nil
		c.release()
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
	r.retention.afterMeasuring(func(now time.Duration, _ *funcJob) {
		if r.snapshots.canStart() {
			r.retention.compact(now, compactToFallback, r.snapshots.newestIndex, jobPace{routine: true})
		}
	})
}
