package server

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Each follower needs a turn to acknowledge the entries that it has saved. With commands spread over many groups, that is
// every third turn, and it has nothing else to do. While other groups are queued, such a *short* turn only takes the
// results of its jobs, and sends the messages that have waited for them. All other steps run in the next turn, which the
// leader's next message or the election timer causes.

// mayShortenTurn reports whether the inputs are only plain saves and batches of a follower, and no caller waits for them.
func (r *replica) mayShortenTurn(now time.Duration, in *inputs) bool {
	if !in.busy || in.due || r.role != raft.RoleFollower || len(in.Finished) == 0 || in.hasMoreThanJobs() {
		return false
	}
	q := &r.quiet
	switch at := r.work.Deadline; {
	case r.stopErr != nil || now >= at || at > now+r.group.ElectionTimeoutMax:
	case !r.hasLinks() || q.bonded || q.slot != slotNone || q.seat.HasOffer():
	case r.nextToApply <= r.commit || len(r.confirmedReads) > 0 || r.wantsCommits():
	case r.lag.err != nil || r.backlog.nextReportAt != 0 || r.snapshot.wanted || r.checks.replacement != nil:
	default:
		return arePlainJobs(in.Finished)
	}
	return false
}

// arePlainJobs reports whether the jobs have only saved or executed entries, with success.
func arePlainJobs(jobs []job) bool {
	for _, j := range jobs {
		switch j := j.(type) {
		case *saveJob:
			if u := &j.update; j.err != nil || u.Hard != nil || u.Birth != nil || u.Snapshot != nil {
				return false
			}
		case *applyJob:
			if j.err != nil || j.batch.Superseded || j.batch.Retired != nil || j.bytes > smallBatchBytes {
				return false
			}
		default:
			return false
		}
	}
	return true
}

// shortTurn keeps the deadline of the previous turn.
func (r *replica) shortTurn(now time.Duration, in *inputs) *work {
	deadline := r.work.Deadline
	r.work.reset()
	r.now, r.work.Deadline = now, deadline
	for _, j := range in.Finished {
		r.finishJob(now, j)
	}
	r.reportApplyProgress(now)
	r.stampSends()
	return &r.work
}
