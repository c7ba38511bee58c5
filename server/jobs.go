package server

// job is work that a replica delegates to its caller because it may block on the disk, the network or the state
// machine. A job does not run by itself: call Step, on any goroutine, until it returns true. Then pass the job to the
// next replica.Turn call in inputs.Finished. Jobs in the same queue must be passed back in the order in which they
// finished.
type job = Job

// jobMethods are the methods of a job.
type jobMethods interface {
	// Lane returns the queue in which the job must run.
	Lane() laneID
	// Step performs the next unit of work and reports whether the job is finished. It never panics: if the state
	// machine or another component panics, the job fails with an error, which stops the replica.
	Step() (done bool)
	// Drop abandons an unfinished job and fails the calls that are waiting for it. A dropped job must still be passed
	// back in inputs.Finished.
	Drop(why error)
}

// laneID identifies one of a replica's job queues. Jobs in the same queue must run one at a time and in order, except
// that jobs in queueFill may run concurrently and in any order. The queues are independent of each other.
type laneID uint8

// The job queues of a replica.
const (
	// queueSave is for saveJob. Several jobs, even from different replicas, may share one PersistentLog.Save call.
	queueSave laneID = 0
	// queueApply is for the jobs that use the state machine: applyJob, queryJob, restoreJob, captureJob, syncJob,
	// rollbackJob and admitJob.
	queueApply laneID = 1
	// queueFill is for fillJob, and for the job that stores the time of the last backup.
	queueFill laneID = 2
	// queueSnapshot is for writeJob, compactJob, measureJob and identityJob.
	queueSnapshot laneID = 3
	// queueFetch is for fetchJob. A new fetchJob cancels the running job and starts once that job has stopped.
	queueFetch laneID = 4
)

// jobResult is embedded in every job, and holds the job's error.
type jobResult struct {
	err error // nil unless the job failed
}

// Err returns the error that the job failed with, or nil.
func (o *jobResult) Err() error { return o.err }
