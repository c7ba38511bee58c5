package server

import (
	"errors"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
)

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

// replicaJob is a job as its replica sees it. The method finish cannot be in job, which other packages may implement.
type replicaJob interface {
	job
	// finish handles the job's result in a turn. It also runs if the job was dropped, or if the replica has stopped.
	finish(r *replica, now time.Duration)
}

func (r *replica) addJob(j replicaJob) { r.work.Jobs = append(r.work.Jobs, j) }

func (r *replica) finishJobs(now time.Duration, finished []job) {
	for _, j := range finished {
		if own, ok := j.(replicaJob); ok {
			own.finish(r, now)
		}
	}
}

// laneID identifies one of a replica's job queues. Jobs in the same queue must run one at a time and in order, except
// that jobs in queueFill and queueStream may run concurrently and in any order. The queues are independent of each other.
type laneID uint8

// The job queues of a replica.
const (
	// queueSave is for saveJob. Several jobs, even from different replicas, may share one PersistentLog.Save call.
	queueSave laneID = 0
	// queueApply is for the jobs that use the state machine.
	queueApply laneID = 1
	// queueFill is for short jobs that must wait neither for commands nor for a snapshot.
	queueFill laneID = 2
	// queueSnapshot is for the jobs that write or remove files. It may be busy for minutes.
	queueSnapshot laneID = 3
	// queueFetch is for fetchJob. A new fetchJob cancels the running job and starts once that job has stopped.
	queueFetch laneID = 4
	// queueStream is for sendJob. Its jobs run concurrently, because each waits for a member. See shared.UseStreams.
	queueStream laneID = 5
)

// jobResult is embedded in every job, and holds the job's error.
type jobResult struct {
	err error // nil unless the job failed
}

// Err returns the error that the job failed with, or nil.
func (o *jobResult) Err() error { return o.err }

// Drop implements job for the jobs that have nothing to release.
func (o *jobResult) Drop(why error) { o.err = why }

// funcJob runs a function whose failure does not stop the replica. Define a separate job type instead if the work takes
// several steps, is part of executing commands, or changes the state machine or the log.
type funcJob struct {
	jobResult
	stepTimer
	what string // what the job does, for the error message if it panics
	lane laneID
	// smallWrite is true if the job writes only a small record. It then counts towards recordWritesMax instead of the much
	// lower snapshotWritesMax.
	smallWrite bool

	run     func() error                        // does the work, outside any turn, so it must not use the replica
	then    func(now time.Duration, j *funcJob) // handles the result in a turn, unless the replica has stopped
	abandon func()                              // called if the job is dropped or the replica has stopped; may be nil

	failure error // the result of run, or its panic
}

// Lane implements job.
func (j *funcJob) Lane() laneID { return j.lane }

// Step implements job.
func (j *funcJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return j.what }, &j.failure)
	j.failure = j.run()
	return done
}

// Drop implements job.
func (j *funcJob) Drop(why error) {
	j.err = why
	if abandon := j.abandon; abandon != nil {
		j.abandon = nil
		abandon()
	}
}

func (j *funcJob) finish(r *replica, now time.Duration) {
	r.fail(j.err)
	if r.stopErr != nil {
		j.Drop(r.stopErr)
		return
	}
	j.then(now, j)
}

// stepTimer is embedded in the jobs whose duration determines how often snapshots are taken.
type stepTimer struct{ elapsed time.Duration }

// Took records how long a step took, measured with the clock used for replica.Turn. Call it after each Step. If it is
// never called, snapshots are triggered by log size alone rather than also by execution time.
func (t *stepTimer) Took(d time.Duration) { t.elapsed += d }

// isQuery reports whether a job runs queries.
func isQuery(j job) bool {
	_, ok := j.(*queryJob)
	return ok
}

// canPassRestore reports whether a job only runs queries, none of which waits for a change of the state.
func canPassRestore(j job) bool {
	q, ok := j.(*queryJob)
	if !ok || q.wakes > 0 {
		return false
	}
	for i := range q.queries {
		if _, waits := q.queries[i].done.(*apply.WaitingQuery); waits {
			return false
		}
	}
	return true
}

// needsWake reports whether a finished job needs a turn at once. A successful query can wait for the next turn, unless
// the job has suspended or woken queries that wait for a change.
func needsWake(j job) bool {
	q, ok := j.(*queryJob)
	if !ok {
		return true
	}
	touchedWaitingQueries := q.parked || q.wakes > 0
	return q.hasFailure() || touchedWaitingQueries
}

// returnsToReplica reports whether the replica must see a finished job. A successful stale read is not returned. Such
// reads would accumulate in the inbox of a group that has no turns, for example on a removed server.
func returnsToReplica(j job) bool {
	q, ok := j.(*queryJob)
	if !ok {
		return true
	}
	isStaleRead := q.allQueries == nil && q.wakes == 0
	return q.hasFailure() || !isStaleRead
}

// mayChangeState reports whether a job of the apply queue may change the state machine.
func mayChangeState(j job) bool {
	switch j.(type) {
	case *queryJob, *admitJob:
		return false
	}
	return true
}

// machineFailure returns the error of a job after which no other job may reach the state machine, or nil.
func machineFailure(j job) error {
	switch j := j.(type) {
	case *applyJob:
		return j.err
	case *queryJob:
		return j.err
	case *admitJob:
		return j.err
	case *restoreJob:
		if !errors.Is(j.err, apply.ErrSnapshotUnusable) {
			return j.err
		}
	case *streamRestoreJob:
		return j.err
	case *rollbackJob:
		return j.err
	}
	return nil
}

// writesRecord reports whether a job only writes a small record.
func writesRecord(j job) bool {
	f, ok := j.(*funcJob)
	return ok && f.smallWrite
}

// newReadJob returns a job for the apply queue that calls read, and then done with its error. If the replica stops first, it
// calls only done. No failure stops the replica, because read changes nothing.
func newReadJob(what string, read func() error, done func(error)) job {
	var once sync.Once
	j := &funcJob{what: what, lane: queueApply, then: func(time.Duration, *funcJob) {}}
	j.run = func() error {
		once.Do(func() { done(read()) })
		return nil
	}
	j.abandon = func() { once.Do(func() { done(apply.StoppedError(j.err)) }) }
	return j
}
