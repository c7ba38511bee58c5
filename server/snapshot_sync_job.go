package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// syncJob calls the state machine's SyncDurable method. No commands are executed while the job runs.
type syncJob struct {
	jobResult
	applier *apply.Applier
	point   raft.SnapshotMeta // the position up to which the state is durable; zero during a rollback's upload
}

// Lane implements job.
func (j *syncJob) Lane() laneID { return queueApply }

// Step implements job.
func (j *syncJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("sync the state after entry %d", j.applier.Applied()) }, &j.err)
	j.point, j.err = j.applier.Sync()
	return done
}

func (j *syncJob) finish(r *replica, now time.Duration) { r.snapshots.finishSync(now, j) }

func (s *snapshotter) finishSync(now time.Duration, j *syncJob) {
	s.r.fail(j.err)
	switch {
	case s.r.stopErr != nil:
	case j.point.IsZero():
		s.running, s.wanted = false, true
	case s.hasFile() && now < s.nextSyncTime(now): // keep the snapshot file, which was requested during the sync
		s.running = false
	case j.point.Same(s.pointer):
		s.logBytes = 0
		s.finishOnDemand(now, j.point, false)
	default:
		s.logBytes, s.written = 0, &j.point
	}
}

// compactSynced removes old snapshots and compacts the log after the state machine has made j.synced durable. It
// removes the snapshots first, so that the log still has the entries after every snapshot that can be listed.
func (j *compactJob) compactSynced() {
	j.retryableErr = j.snapshots.Remove(j.synced.AsSyncPoint()) // removes abandoned transfers and unreadable files
	j.retryableErr = errors.Join(j.retryableErr, removeSnapshots(j.snapshots, j.group, func(meta raft.SnapshotMeta) bool {
		// Keep any snapshot with a higher index, because its installation may be in progress. If it is never used, a later
		// compaction removes it.
		return meta.Index <= j.synced.Index && !meta.Same(j.synced) && (meta.Index == j.synced.Index || !slices.Contains(j.offered, meta.Index))
	}))
	j.retryableErr = errors.Join(j.retryableErr, removeSnapshots(j.snapshots, apply.RecoveryGroup(j.group), func(meta raft.SnapshotMeta) bool {
		return meta.Index <= j.synced.Index
	}))
	if j.retryableErr != nil {
		j.retryableErr = fmt.Errorf("cannot remove the snapshots that are no longer needed: %w", j.retryableErr)
	}
	if j.compactLimit == 0 {
		return
	}
	if err := j.log.Compact(j.group, j.compactLimit); err != nil {
		j.err = fmt.Errorf("compact through %d: %w", j.compactLimit, err)
		return
	}
	j.compactedThrough = j.compactLimit
}
