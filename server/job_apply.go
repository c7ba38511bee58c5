package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// applyJob executes committed entries and completes the calls that are waiting for their results.
type applyJob struct {
	jobResult
	stepTimer
	applier   *apply.Applier
	answering func(begins bool) // Options.Answering for this group, or nil
	batch     apply.Batch
	bytes     int64         // the bytes that the job counts towards the unapplied limit
	queuedAt  time.Duration // when the job was queued
	// sharedTime is the part of the elapsed time that counts for other groups, which executed entries at the same time.
	// Otherwise, groups that wait for one lock or processor would all take their snapshots too often.
	sharedTime time.Duration

	awaited bool // the leader's next batch waits for this job's results

	nextTimer int64 // the cluster time of the next timer after the batch, if hasTimer is true
	hasTimer  bool
}

// Lane implements job.
func (j *applyJob) Lane() laneID { return queueApply }

// Step implements job. A step executes the entries that are in memory, or about 1 MiB of entries from the log.
func (j *applyJob) Step() (done bool) {
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer panics.Recover(func() string { return fmt.Sprintf("find the next timer after entry %d", j.applier.Applied()) }, &j.err)
	if done, j.err = j.applier.Execute(&j.batch); done && j.err == nil {
		j.nextTimer, j.hasTimer = j.applier.NextDue()
	}
	return done
}

// Drop implements job.
func (j *applyJob) Drop(why error) {
	j.err = why
	j.batch.FailWaiters(why)
}

func (j *applyJob) finish(r *replica, now time.Duration) { r.finishApply(now, j) }

// applyBytesMax is the approximate size limit of one applyJob. It bounds how long a read waits behind that job.
const applyBytesMax = 4 << 20

// dispatchCommitted passes committed entries and their waiters to the apply queue, as far as the queue's limit allows.
func (r *replica) dispatchCommitted() {
	if !r.restored || !r.restoring.IsZero() || r.checks.replacement != nil {
		return
	}
	limit := r.commit + 1
	if r.applier.Durable() {
		// A durable machine must not be ahead of the log that would be loaded after a crash.
		limit = min(limit, r.tail.SavedEnd)
	}
	if r.rollback.lastAppended >= r.tail.SavedEnd || r.isUploading() {
		limit = min(limit, r.tail.SavedEnd) // a rollback and its trial restore read executed entries from the log
	}
	behind := false
	for r.nextToApply < limit {
		if behind = r.applyJobCount > 0 && r.unappliedFull(r.nextApplyBytes()); behind {
			break
		}
		r.dispatchApplyJob(r.checkLimit(limit))
		r.dispatchChecks(r.now)
	}
	r.bounds.applyBlocked.Store(behind)
	r.dispatchReads()
}

func (r *replica) dispatchApplyJob(limit raft.Index) {
	j := r.newApplyJob()
	j.batch.From, j.batch.To = r.nextToApply, limit
	if cached := r.tail.From(r.nextToApply); cached == nil {
		// Entries that are no longer in the tail are durable, so the job reads them from the log.
		if r.tail.First() > r.nextToApply {
			j.batch.To = min(limit, r.tail.First())
		}
		j.bytes = apply.LogReadBytes
	} else {
		for k := 0; k < len(cached) && cached[k].Block.First() < limit; k++ {
			b := cached[k]
			size := int64(b.Block.Size())
			if j.bytes > 0 && (j.bytes+size > applyBytesMax || r.bounds.unapplied.wouldExceed(j.bytes+size) || r.shared.bounds.unapplied.wouldExceed(j.bytes+size)) {
				j.batch.To = b.Block.First()
				break
			}
			j.batch.Blocks = append(j.batch.Blocks, b)
			j.bytes += size
		}
	}
	k := r.waitersHead
	for k < len(r.waiters) && r.waiters[k].Index < j.batch.To {
		k++
	}
	j.batch.Waiters = append(j.batch.Waiters, r.waiters[r.waitersHead:k]...)
	j.queuedAt, j.awaited = r.now, r.now < r.batching.holdUntil
	clear(r.waiters[r.waitersHead:k])
	if r.waitersHead = k; k == len(r.waiters) {
		r.waiters, r.waitersHead = r.waiters[:0], 0
	} else if k > 1024 && k > len(r.waiters)/2 {
		n := copy(r.waiters, r.waiters[k:])
		clear(r.waiters[n:])
		r.waiters, r.waitersHead = r.waiters[:n], 0
	}
	r.nextToApply = j.batch.To
	r.applyJobCount++
	r.backlog.applies = append(r.backlog.applies, j)
	r.addUnappliedBytes(j.bytes)
	r.addJob(j)
}

// nextApplyBytes returns how much the next block would add to the unapplied bytes.
func (r *replica) nextApplyBytes() int64 {
	if cached := r.tail.From(r.nextToApply); cached != nil {
		return int64(cached[0].Block.Size())
	}
	return apply.LogReadBytes
}

func (r *replica) unappliedFull(bytes int64) bool {
	return r.bounds.unapplied.isFull(bytes) || r.shared.bounds.unapplied.isFull(bytes)
}

func (r *replica) addUnappliedBytes(bytes int64) {
	r.unappliedBytes += bytes
	r.bounds.unapplied.add(bytes)
	r.shared.bounds.unapplied.add(bytes)
}

// newApplyJob returns an empty job, and reuses the memory of a finished one if possible.
func (r *replica) newApplyJob() *applyJob {
	n := len(r.freeApplyJobs)
	if n == 0 {
		return &applyJob{applier: r.applier, answering: r.answering, batch: apply.Batch{Bootstrap: r.bootstrap}}
	}
	j := r.freeApplyJobs[n-1]
	r.freeApplyJobs = r.freeApplyJobs[:n-1]
	*j = applyJob{applier: r.applier, answering: r.answering, batch: apply.Batch{
		Bootstrap: r.bootstrap, Blocks: j.batch.Blocks[:0], Waiters: j.batch.Waiters[:0],
	}}
	return j
}

func (r *replica) finishApply(now time.Duration, j *applyJob) {
	r.applyJobCount--
	r.backlog.applies = slices.Delete(r.backlog.applies, 0, 1)
	r.addUnappliedBytes(-j.bytes)
	if r.stopErr != nil {
		return
	}
	switch {
	case j.err != nil:
		r.failRead(j.err)
		return
	case j.batch.Superseded && r.installedIndex >= j.batch.From:
		// A snapshot was installed meanwhile. Its restore job follows this job.
	case j.batch.Superseded && r.restoreErr != nil:
		// An earlier job has asked for a snapshot.
	case j.batch.Retired != nil && r.isOnlyVoter():
		r.fail(j.batch.Retired)
		return
	case j.batch.Retired != nil:
		r.restored, r.nextToApply = false, r.applier.Applied()+1
		r.awaitSnapshot(now, j.batch.Retired)
	case j.batch.Superseded:
		r.fail(fmt.Errorf("cannot execute entry %d: it is no longer in the log", j.batch.From))
		return
	default:
		r.applied = max(r.applied, j.batch.To-1)
		r.snapshot.logBytes += j.batch.ExecutedBytes
		r.snapshot.replayTime += j.elapsed - j.sharedTime
		r.batching.applyTime.add(float64(j.elapsed))
		r.node.Applied(now, r.applied, j.nextTimer, j.hasTimer)
	}
	if len(r.freeApplyJobs) < 4 {
		clear(j.batch.Blocks)
		clear(j.batch.Waiters)
		r.freeApplyJobs = append(r.freeApplyJobs, j)
	}
}
