package server

import (
	"errors"
	"fmt"
)

// Job is work that a Replica delegates to its caller because it may block on the disk, the network or the state
// machine. A Job does not run by itself: call Step, on any goroutine, until it returns true. Then pass the job to the
// next Replica.Turn call in Inputs.Finished. Jobs in the same Lane must be passed back in the order in which they
// finished.
//
// Deprecated: Use replicacore.Job.
type Job interface {
	// Lane returns the queue in which the job must run.
	Lane() Lane
	// Step performs the next unit of work and reports whether the job is finished. It never panics: if the state
	// machine or another component panics, the job fails with an error, which stops the replica.
	Step() (done bool)
	// Drop abandons an unfinished job and fails the calls that are waiting for it. A dropped job must still be passed
	// back in Inputs.Finished.
	Drop(why error)
}

// Lane identifies one of a replica's job queues. Jobs in the same lane must run one at a time and in order, except that
// jobs in LaneFill may run concurrently and in any order. Lanes are independent of each other.
//
// Deprecated: Use replicacore.Lane.
type Lane uint8

// The job queues of a replica.
//
// Deprecated: Use the constants of package replicacore.
const (
	// LaneSave is for SaveJob. Several jobs, even from different replicas, may share one PersistentLog.Save call.
	LaneSave Lane = 0
	// LaneApply is for the jobs that use the state machine: ApplyJob, QueryJob, RestoreJob and CaptureJob.
	LaneApply Lane = 1
	// LaneFill is for FillJob.
	LaneFill Lane = 2
	// LaneSnapshot is for WriteJob, CompactJob and MeasureJob.
	LaneSnapshot Lane = 3
	// LaneFetch is for FetchJob. A new FetchJob cancels the running job and starts once that job has stopped.
	LaneFetch Lane = 4
)

// outcome is how a job ended, for all of them.
type outcome struct {
	err error // why it failed
}

// Err returns the error that the job failed with, or nil.
func (o *outcome) Err() error { return o.err }

// fenced says that a replica has stopped, and why.
func fenced(why error) error {
	if why == nil || errors.Is(why, ErrClosed) || errors.Is(why, ErrFenced) {
		return why
	}
	return fmt.Errorf("%w: %w", ErrFenced, why)
}
