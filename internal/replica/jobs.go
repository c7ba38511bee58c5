package replica

import (
	"errors"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
)

// Job is work that a replica delegates to its caller because it may block on the disk, the network or the state
// machine. A job does not run by itself: call Step, on any goroutine, until it returns true. Then pass the job to the
// next Replica.Turn call in Inputs.Finished. Jobs in the same queue must be passed back in the order in which they
// finished.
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

// replicaJob is a job as its replica sees it. The method finish cannot be in job, which other packages may implement.
type replicaJob interface {
	Job
	// finish handles the job's result in a turn. It also runs if the job was dropped, or if the replica has stopped.
	finish(r *Replica, now time.Duration)
}

func (r *Replica) addJob(j replicaJob) { r.work.Jobs = append(r.work.Jobs, j) }

// addJobPair queues first, and second once first has succeeded. second.then gets the job that has failed, or else second.
func (r *Replica) addJobPair(first, second *funcJob) {
	first.abandon = second.abandon
	first.then = func(now time.Duration, j *funcJob) {
		if j.failure != nil {
			second.then(now, j)
			return
		}
		r.addJob(second)
	}
	r.addJob(first)
}

func (r *Replica) finishJobs(now time.Duration, finished []Job) {
	for _, j := range finished {
		if own, ok := j.(replicaJob); ok {
			own.finish(r, now)
		}
	}
}

// Lane identifies one of a replica's job queues. Jobs in the same queue must run one at a time and in order, except
// that jobs in LaneFill and LaneStream may run concurrently and in any order. The queues are independent of each other.
type Lane uint8

// The job queues of a replica.
const (
	// LaneSave is for SaveJob. Several jobs, even from different replicas, may share one PersistentLog.Save call.
	LaneSave Lane = 0
	// LaneApply is for the jobs that use the state machine.
	LaneApply Lane = 1
	// LaneFill is for short jobs that must wait neither for commands nor for a snapshot.
	LaneFill Lane = 2
	// LaneSnapshot is for the jobs that write or remove files. It may be busy for minutes.
	LaneSnapshot Lane = 3
	// LaneFetch is for FetchJob. A new FetchJob cancels the running job and starts once that job has stopped.
	LaneFetch Lane = 4
	// LaneStream is for sendJob. Its jobs run concurrently, because each waits for a member. See Shared.UseStreams.
	LaneStream Lane = 5
)

// jobResult is embedded in every job, and holds the job's error.
type jobResult struct {
	err error // nil unless the job failed
}

// Err returns the error that the job failed with, or nil.
func (o *jobResult) Err() error { return o.err }

// Drop implements Job for the jobs that have nothing to release.
func (o *jobResult) Drop(why error) { o.err = why }

// funcJob runs a function whose failure does not stop the replica. Define a separate job type instead if the work takes
// several steps, is part of executing commands, or changes the state machine or the log.
type funcJob struct {
	jobResult
	stepTimer
	what string // what the job does, for the error message if it panics
	lane Lane
	// smallWrite is true if the job writes only a small record. It then counts towards recordWritesMax instead of the much
	// lower snapshotWritesMax.
	smallWrite bool

	run     func() error                        // does the work, outside any turn, so it must not use the replica
	then    func(now time.Duration, j *funcJob) // handles the result in a turn, unless the replica has stopped
	abandon func()                              // called if the job is dropped or the replica has stopped; may be nil

	failure error // the result of run, or its panic
}

// Lane implements Job.
func (j *funcJob) Lane() Lane { return j.lane }

// Step implements Job.
func (j *funcJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return j.what }, &j.failure)
	j.failure = j.run()
	return done
}

// Drop implements Job.
func (j *funcJob) Drop(why error) {
	j.err = why
	if abandon := j.abandon; abandon != nil {
		j.abandon = nil
		abandon()
	}
}

func (j *funcJob) finish(r *Replica, now time.Duration) {
	r.fail(j.err)
	if r.stopErr != nil {
		j.Drop(r.stopErr)
		return
	}
	j.then(now, j)
}

// stepTimer is embedded in the jobs whose duration determines how often snapshots are taken.
type stepTimer struct{ elapsed time.Duration }

// Took records how long a step took, measured with the clock used for Replica.Turn. Call it after each Step. If it is
// never called, snapshots are triggered by log size alone rather than also by execution time.
func (t *stepTimer) Took(d time.Duration) { t.elapsed += d }

// IsQuery reports whether a job runs queries.
func IsQuery(j Job) bool {
	_, ok := j.(*QueryJob)
	return ok
}

// CanPassRestore reports whether a job only runs queries, none of which waits for a change of the state.
func CanPassRestore(j Job) bool {
	q, ok := j.(*QueryJob)
	if !ok || q.wakes > 0 {
		return false
	}
	for i := range q.queries {
		if _, waits := q.queries[i].Done.(*apply.WaitingQuery); waits {
			return false
		}
	}
	return true
}

// NeedsWake reports whether a finished job needs a turn at once. A successful query can wait for the next turn, unless
// the job has suspended or woken queries that wait for a change.
func NeedsWake(j Job) bool {
	q, ok := j.(*QueryJob)
	if !ok {
		return true
	}
	touchedWaitingQueries := q.parked || q.wakes > 0
	return q.hasFailure() || touchedWaitingQueries
}

// ReturnsToReplica reports whether the replica must see a finished job. A successful stale read is not returned. Such
// reads would accumulate in the inbox of a group that has no turns, for example on a removed server.
func ReturnsToReplica(j Job) bool {
	q, ok := j.(*QueryJob)
	if !ok {
		return true
	}
	isStaleRead := q.allQueries == nil && q.wakes == 0
	return q.hasFailure() || !isStaleRead
}

// MayChangeState reports whether a job of the apply queue may change the state machine.
func MayChangeState(j Job) bool {
	switch j.(type) {
	case *QueryJob, *admitJob:
		return false
	}
	return true
}

// MachineFailure returns the error of a job after which no other job may reach the state machine, or nil.
func MachineFailure(j Job) error {
	switch j := j.(type) {
	case *ApplyJob:
		return j.err
	case *QueryJob:
		return j.err
	case *admitJob:
		return j.err
	case *RestoreJob:
		if !errors.Is(j.err, apply.ErrSnapshotUnusable) {
			return j.err
		}
	case *StreamRestoreJob:
		return j.err
	case *rollbackJob:
		return j.err
	}
	return nil
}

// WritesRecord reports whether a job only writes a small record.
func WritesRecord(j Job) bool {
	f, ok := j.(*funcJob)
	return ok && f.smallWrite
}

// NewReadJob returns a job for the apply queue that calls read, and then done with its error. If the replica stops
// first, it calls only done. No failure stops the replica, because read changes nothing.
func NewReadJob(what string, read func() error, done func(error)) Job {
	var once sync.Once
	j := &funcJob{what: what, lane: LaneApply, then: func(time.Duration, *funcJob) {}}
	j.run = func() error {
		once.Do(func() { done(read()) })
		return nil
	}
	j.abandon = func() { once.Do(func() { done(apply.StoppedError(j.err)) }) }
	return j
}
