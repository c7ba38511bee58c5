package server

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
)

// setBackJob answers a step of a rollback that is not a log entry: a trial restore, or a step for a closed upload.
type setBackJob struct {
	outcome
	a       *apply.Applier
	request apply.RollbackRequest
	done    Completion
}

// Lane implements job.
func (j *setBackJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *setBackJob) Step() (done bool) {
	j.err = j.a.AnswerRollback(j.request, j.done)
	return true
}

// Drop implements job.
func (j *setBackJob) Drop(why error) {
	j.err = why
	apply.FailCall(j.done, apply.StoppedError(why))
}

func (r *replica) finishSetBack(j *setBackJob) {
	if j.request.Step.Op == wire.SetBackTry {
		r.setBack.trials--
	}
	if j.err != nil {
		r.failRead(j.err)
	}
}
