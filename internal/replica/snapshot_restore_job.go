package replica

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// RestoreJob restores the state machine from a snapshot when a replica starts or after it has fetched a snapshot. If
// the latest snapshot is damaged at startup, the job falls back to an older snapshot or to the empty state, provided
// that the log still contains all entries from that point on.
type RestoreJob struct {
	jobResult
	applier   *apply.Applier
	stored    apply.Stored // what to restore from; only Snapshot is set unless atStartup is true
	atStartup bool
	running   *atomic.Int32 // Shared.restores
	jump      *jumpWork     // raises the term and index at the first start after a restore from a backup; else nil

	recovery      apply.Recovery
	hasRestored   bool          // the first step has ended
	keptState     bool          // the machine already had the snapshot's state
	sharers       int32         // how many replicas were restoring at the same time
	took          time.Duration // the duration of the first step
	restoredIndex raft.Index    // the last entry that the restored state includes
	nextTimer     int64
	hasTimer      bool
	standing      apply.Standing
}

// Lane implements Job.
func (j *RestoreJob) Lane() Lane { return LaneApply }

// Took records the duration of the restore, and ignores that of a jump. See stepTimer.
func (j *RestoreJob) Took(d time.Duration) { j.took = cmp.Or(j.took, d) }

// Step implements Job. The first step restores the state, and a second one prepares a pending jump.
func (j *RestoreJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("find the next timer after entry %d", j.restoredIndex) }, &j.err)
	if j.stored.Snapshot.Index > 0 {
		j.sharers = j.running.Add(1)
		defer func() { j.sharers = max(j.sharers, j.running.Add(-1)+1) }()
	}
	isJumpStep := j.hasRestored
	switch {
	case isJumpStep:
		j.recovery.Empty.Store() // store the empty state now, before j.jump.run takes a snapshot
		j.recovery.Empty = nil
		j.err = j.jump.run(j.applier, j.stored)
	case j.atStartup:
		j.recovery, j.err = j.applier.Start(j.stored)
	default:
		j.keptState = j.applier.KeepsStateFor(j.stored.Snapshot)
		j.err = j.applier.Restore(j.stored.Snapshot)
	}
	j.hasRestored = true
	if j.err != nil || j.recovery.Lost != nil {
		return true
	}
	if j.jump != nil && !isJumpStep {
		return false
	}
	j.restoredIndex, j.standing = j.applier.Applied(), j.applier.Standing()
	j.nextTimer, j.hasTimer = j.applier.NextDue()
	return true
}

// noteRestore records what the restore of a snapshot file has cost.
func (s *snapshotter) noteRestore(j *RestoreJob) {
	hasReadFile := j.stored.Snapshot.Size > 0 && !j.keptState && j.recovery.Damaged == nil
	if hasReadFile {
		// Count only this group's part of the time, as for ApplyJob.sharedTime.
		s.lastRestore = timedRestore{bytes: j.stored.Snapshot.Size, took: j.took / time.Duration(max(j.sharers, 1))}
	}
}

// restoreNotes reports a restore in progress. The verdict counts such a server, because it votes and stores entries.
func (s *Shared) restoreNotes() []string {
	if s.restores.Load() == 0 {
		return nil
	}
	return []string{"a replica is still restoring its state from a snapshot, and can neither lead nor answer queries yet; " +
		"run `oarlock member wait` before you stop another server"}
}

// startRestoreJob restores the machine from a fetched snapshot, once the log's pointer to it is durable.
func (r *Replica) startRestoreJob(meta raft.SnapshotMeta) {
	r.addJob(&RestoreJob{applier: r.applier, running: &r.shared.restores, stored: apply.Stored{Snapshot: meta}})
}

func (j *RestoreJob) finish(r *Replica, now time.Duration) {
	r.snapshots.logEmptyStateFailure()
	r.snapshots.startEmptyStateJob(j.recovery.Empty)
	switch {
	case r.stopErr != nil:
		return
	case errors.Is(j.err, apply.ErrSnapshotUnusable) && !j.atStartup && j.stored.Snapshot.Index < r.restoring.Index:
		// Ignore the error. While the job was queued, a newer snapshot replaced its file, and another job will restore that snapshot.
		return
	case j.err != nil:
		r.fail(j.err)
		return
	}
	if j.atStartup {
		if r.incoming.finishStart(now, j.stored.Installing, &j.recovery) {
			return
		}
	}
	if j.recovery.Lost != nil {
		r.handleLostState(now, j.recovery.Lost)
		return
	}
	r.snapshots.noteRestore(j)
	if j.jump != nil {
		if r.installJump(now, j.jump) {
			return
		}
	}
	if j.recovery.Damaged != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("a snapshot is damaged, so the older one at entry %d was restored: %w", j.restoredIndex, j.recovery.Damaged)})
		r.snapshots.request() // replace the damaged snapshot as soon as the log is applied
	}
	if j.recovery.Behind != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("%w; the server executes its log again from entry %d", j.recovery.Behind, j.restoredIndex+1)})
	}
	if r.restoreErr != nil {
		r.shared.LogResolved(r.restoreErr)
		r.restoreErr = nil
		r.node.NeedSnapshot(now, false)
	}
	if !j.atStartup {
		r.emitEvent(Event{Kind: EventInstalled, Index: j.restoredIndex})
		if j.stored.Snapshot.Same(r.restoring) {
			r.restoring = raft.SnapshotMeta{}
		}
	}
	r.restored = true
	r.nextToApply, r.applied = max(r.nextToApply, j.restoredIndex+1), max(r.applied, j.restoredIndex)
	r.snapshots.updateReserve()
	if j.atStartup && r.restoring.IsZero() {
		r.snapshots.countEarlierRuns(j.restoredIndex)
	}
	r.inflight.failCovered()
	r.checks.restart(now, j)
	r.node.Applied(now, r.applied, j.nextTimer, j.hasTimer)
}

// handleLostState asks for the state that a restore could not rebuild, or stops the replica if no leader can send it.
func (r *Replica) handleLostState(now time.Duration, lost error) {
	switch {
	case errors.Is(lost, apply.ErrErased):
		r.restoreErr = lost
		r.node.NeedSnapshot(now, true)
	case !r.isOnlyVoter():
		r.awaitSnapshot(now, lost)
	case errors.Is(lost, apply.ErrStateMissing):
		// Fail without ErrDamaged: the store is intact, and must not be marked for repair.
		r.fail(fmt.Errorf("%w; this server is the group's only voter, so no leader can send it the state: put the state machine's "+
			"storage back, or create a new cluster from a backup", lost))
	default:
		r.fail(fmt.Errorf("%w: %w; this server is the group's only voter, so it cannot fetch a snapshot from a leader: restore the snapshot file from a copy", persistentlog.ErrDamaged, lost))
	}
}

// awaitSnapshot asks the leader for a snapshot, because the state cannot be rebuilt from this server's own data.
func (r *Replica) awaitSnapshot(now time.Duration, why error) {
	r.restoreErr = why
	r.emitEvent(Event{Kind: EventProblem, Err: why})
	r.node.NeedSnapshot(now, true)
}
