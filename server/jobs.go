package server

import (
	"errors"
	"fmt"
)

// Job is work requested by a Replica. It may be slow, because it waits for a disk, the network or the state machine.
// It has no goroutine. Call Step on any goroutine until it returns true. Then pass the job to the next turn in
// Inputs.Finished. Jobs of one lane must be passed back in the order in which they finished.
//
// Deprecated: Use replicacore.Job.
type Job interface {
	// Lane returns the queue of the job.
	Lane() Lane
	// Step executes a part of the job, and returns true if that was the last one. It does not panic: a panic of the state
	// machine or of another part becomes an error of the job, which stops the replica.
	Step() (done bool)
	// Drop ends a job that will not run, or not continue. Its waiting calls are answered. Pass the job back in
	// Inputs.Finished too.
	Drop(why error)
}

// Lane is a queue of jobs of one replica. Run the jobs of a lane one at a time, in order, except in LaneFill, where any
// order and any number at a time are allowed. Lanes are independent of each other.
//
// Deprecated: Use replicacore.Lane.
type Lane uint8

// The lanes.
//
// Deprecated: Use the constants of package replicacore.
const (
	// LaneSave is for SaveJob. One call of the log may execute several of them, also for different replicas.
	LaneSave Lane = 0
	// LaneApply is for the jobs that use the state machine: ApplyJob, QueryJob, RestoreJob and CaptureJob.
	LaneApply Lane = 1
	// LaneFill is for FillJob.
	LaneFill Lane = 2
	// LaneSnapshot is for WriteJob and CompactJob.
	LaneSnapshot Lane = 3
	// LaneFetch is for FetchJob. A new one cancels the running one, and starts after it.
	LaneFetch Lane = 4
)

// outcome is how a job ended, for all of them.
type outcome struct {
	err error // why it failed
}

// Err returns why the job failed, or nil.
func (o *outcome) Err() error { return o.err }

// fenced says that a replica has stopped, and why.
func fenced(why error) error {
	if why == nil || errors.Is(why, ErrClosed) || errors.Is(why, ErrFenced) {
		return why
	}
	return fmt.Errorf("%w: %w", ErrFenced, why)
}
