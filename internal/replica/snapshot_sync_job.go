package replica

import (
	"fmt"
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

// Lane implements Job.
func (j *syncJob) Lane() Lane { return LaneApply }

// Step implements Job.
func (j *syncJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("sync the state after entry %d", j.applier.Applied()) }, &j.err)
	j.point, j.err = j.applier.Sync()
	return done
}

func (j *syncJob) finish(r *Replica, now time.Duration) { r.snapshots.finishSync(now, j) }

func (s *snapshotter) finishSync(now time.Duration, j *syncJob) {
	s.r.fail(j.err)
	switch {
	case s.r.stopErr != nil:
	case j.point.IsZero():
		s.running, s.wanted = false, true
	case s.hasFile() && now < s.nextSyncTime(now): // keep the snapshot file, which was requested during the sync
		s.running = false
	case j.point.Same(s.pointer):
		s.forgetExecuted()
		s.finishOnDemand(now, j.point, false)
	default:
		s.forgetExecuted()
		s.written = &j.point
	}
}
