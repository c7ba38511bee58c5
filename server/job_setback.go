package server

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
)

// rollbackJob answers a step of a rollback that is not a log entry: a trial restore, or a step for a closed upload.
type rollbackJob struct {
	jobResult
	applier *apply.Applier
	request apply.RollbackRequest
	done    Completion
}

// Lane implements job.
func (j *rollbackJob) Lane() queueID { return queueApply }

// Step implements job.
func (j *rollbackJob) Step() (done bool) {
	j.err = j.applier.AnswerRollback(j.request, j.done)
	return true
}

// Drop implements job.
func (j *rollbackJob) Drop(why error) {
	j.err = why
	apply.FailCall(j.done, apply.StoppedError(why))
}

func (r *replica) finishRollback(j *rollbackJob) {
	if j.request.Step.Op == wire.SetBackTry {
		r.rollback.runningTrials--
	}
	if j.err != nil {
		r.failRead(j.err)
	}
}
