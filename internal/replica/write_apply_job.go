package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// ApplyJob executes committed entries and completes the calls that are waiting for their results.
type ApplyJob struct {
	jobResult
	stepTimer
	applier   *apply.Applier
	answering func(begins bool) // Options.Answering for this group, or nil
	batch     apply.Batch
	bytes     int64         // the bytes that the job counts towards the unapplied limit
	queuedAt  time.Duration // when the job was queued
	// sharedTime is the part of the elapsed time that is attributed to other groups executing entries concurrently. It
	// does not count towards the next snapshot. Otherwise, groups that wait for the same lock or processor would all
	// take snapshots too often.
	sharedTime time.Duration

	awaited bool // the leader's next batch waits for this job's results

	nextTimer int64 // the cluster time of the next timer after the batch, if hasTimer is true
	hasTimer  bool
	standing  apply.Standing
	writes    apply.EarlyWrites
}

// Lane implements Job.
func (j *ApplyJob) Lane() Lane { return LaneApply }

// Step implements Job. A step executes the entries that are in memory, or about 1 MiB of entries from the log.
func (j *ApplyJob) Step() (done bool) {
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer panics.Recover(func() string { return fmt.Sprintf("find the next timer after entry %d", j.applier.Applied()) }, &j.err)
	if done, j.err = j.applier.Execute(&j.batch); done && j.err == nil {
		j.nextTimer, j.hasTimer = j.applier.NextDue()
		j.standing, j.writes = j.applier.Standing(), j.applier.EarlyWrites()
	}
	return done
}

// Drop implements Job.
func (j *ApplyJob) Drop(why error) {
	j.err = why
	j.batch.FailWaiters(why)
}

func (j *ApplyJob) finish(r *Replica, now time.Duration) { r.execution.finishJob(now, j) }

// applyBytesMax is the approximate size limit of one ApplyJob. It bounds how long a read waits behind that job.
const applyBytesMax = 4 << 20

// execution passes committed entries to the state machine.
type execution struct {
	basePart
	jobs     []*ApplyJob // unfinished jobs, oldest first
	freeJobs []*ApplyJob // finished jobs, for reuse
}

func (e *execution) turn(now time.Duration) {
	e.dispatchCommitted()
	e.reportProgress(now)
}

// reportProgress passes the state machine's progress to the Node. A turn calls it before it handles messages,
// because the responses carry the progress to the leader, and again after it has dispatched new work.
func (e *execution) reportProgress(now time.Duration) {
	until := raft.Index(0)
	if len(e.jobs) > 0 && !e.excusesPause(now) {
		until = e.jobs[0].batch.To - 1
	}
	if e.r.applier.TakeQueryEnd() && until != 0 {
		// The state machine is busy, not hung. It was idle after that query, which restarts the Node's timeout.
		e.r.node.Executing(now, e.r.applier.Applied(), 0)
	}
	e.r.node.Executing(now, e.r.applier.Applied(), until)
	e.r.hang.judgeLeader(now)
}

// excusesPause reports whether the state machine does work that would delay any other leader as well. If that counted as a
// hang, the group would transfer leadership and gain nothing.
func (e *execution) excusesPause(now time.Duration) bool {
	if e.r.hashes.isHashing(now) || e.r.upgrades.pausesForSnapshot() {
		return true
	}
	return e.r.hang.excusesActivation(now)
}

// dispatchCommitted passes committed entries and their waiters to the apply queue, as far as the queue's limit allows.
func (e *execution) dispatchCommitted() {
	r := e.r
	if r.incoming.keepsOldState() && len(e.jobs) == 0 {
		r.reads.dispatch()
	}
	if !r.hasState() || r.replacement.call != nil {
		return
	}
	limit := r.commit + 1
	if r.applier.Durable() {
		// Execute only saved entries, so that after a crash a durable state machine is not ahead of the log.
		limit = min(limit, r.tail.SavedEnd)
		// It must not be ahead of the term either, or a deposed leader would seem to contradict a committed entry.
		limit = min(limit, r.saves.savedTermsCommitEnd())
	}
	if r.rollbacks.lastAppended >= r.tail.SavedEnd || r.isUploading() {
		limit = min(limit, r.tail.SavedEnd) // a rollback and its trial restore read executed entries from the log
	}
	behind := false
	for r.nextToApply < limit && !r.seals.isHashing() {
		if behind = len(e.jobs) > 0 && e.unappliedFull(e.nextApplyBytes()); behind {
			break
		}
		e.startJob(r.answers.applyLimit(r.seals.applyLimit(r.checks.applyLimit(limit))))
		r.checks.dispatch(r.now)
		r.seals.dispatch()
	}
	r.bounds.applyBlocked.Store(behind)
	r.reads.dispatch()
}

func (e *execution) startJob(limit raft.Index) {
	r := e.r
	j := e.newJob()
	j.batch.From, j.batch.To = r.nextToApply, limit
	if cached := r.tail.From(r.nextToApply); cached == nil {
		// Entries that are no longer cached in memory are durable, so the job reads them from the log.
		if r.tail.First() > r.nextToApply {
			j.batch.To = min(limit, r.tail.First())
		}
		j.bytes = apply.LogReadBytes
	} else {
		for k := 0; k < len(cached) && cached[k].Block.First() < limit; k++ {
			b := cached[k]
			size := int64(b.Block.Size())
			// A job always takes its first block. Otherwise a block above a limit would never be executed.
			if j.bytes > 0 && e.exceedsLimit(j.bytes+size) {
				j.batch.To = b.Block.First()
				break
			}
			j.batch.Blocks = append(j.batch.Blocks, b)
			j.bytes += size
		}
	}
	j.batch.Waiters = r.inflight.takeBefore(j.batch.Waiters, j.batch.To)
	j.batch.Recording = r.answers.newRecording(&j.batch)
	j.queuedAt, j.awaited = r.now, r.now < r.batching.holdUntil
	r.nextToApply = j.batch.To
	e.jobs = append(e.jobs, j)
	r.addUnappliedBytes(j.bytes)
	r.addJob(j)
}

// exceedsLimit reports whether this many bytes are too many for one job, or for the apply queues of the group or the server.
func (e *execution) exceedsLimit(bytes int64) bool {
	return bytes > applyBytesMax || e.r.bounds.unapplied.wouldExceed(bytes) || e.r.shared.bounds.unapplied.wouldExceed(bytes)
}

// nextApplyBytes returns how much the next block would add to the unapplied bytes.
func (e *execution) nextApplyBytes() int64 {
	if cached := e.r.tail.From(e.r.nextToApply); cached != nil {
		return int64(cached[0].Block.Size())
	}
	return apply.LogReadBytes
}

func (e *execution) unappliedFull(bytes int64) bool {
	return e.r.bounds.unapplied.isFull(bytes) || e.r.shared.bounds.unapplied.isFull(bytes)
}

func (r *Replica) addUnappliedBytes(bytes int64) {
	r.bounds.unapplied.add(bytes)
	r.shared.bounds.unapplied.add(bytes)
}

// newJob returns an empty job, and reuses the memory of a finished one if possible.
func (e *execution) newJob() *ApplyJob {
	r := e.r
	n := len(e.freeJobs)
	if n == 0 {
		return &ApplyJob{applier: r.applier, answering: r.answering, batch: apply.Batch{Bootstrap: r.bootstrap}}
	}
	j := e.freeJobs[n-1]
	e.freeJobs = e.freeJobs[:n-1]
	*j = ApplyJob{applier: r.applier, answering: r.answering, batch: apply.Batch{
		Bootstrap: r.bootstrap, Blocks: j.batch.Blocks[:0], Waiters: j.batch.Waiters[:0],
	}}
	return j
}

func (e *execution) finishJob(now time.Duration, j *ApplyJob) {
	r := e.r
	e.jobs = slices.Delete(e.jobs, 0, 1)
	r.addUnappliedBytes(-j.bytes)
	recording := j.batch.Recording
	if recording != nil && !r.stopReported {
		r.answers.add(now, recording)
	}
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
		// Nothing to do: the replica is already waiting for a snapshot from the leader.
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
		r.snapshots.noteExecuted(j.batch.ExecutedBytes, j.elapsed-j.sharedTime)
		r.hashes.noteExecuted(j.elapsed - j.sharedTime)
		r.batching.applyTime.add(float64(j.elapsed))
		r.node.Applied(now, r.applied, j.nextTimer, j.hasTimer)
		r.findings.noteExecuted(j.batch.From, j.standing.Changed, j.writes)
		r.seals.noteStanding(j.standing)
		if recording != nil {
			r.outcomes.send(recording.Outcomes)
		}
	}
	// A withheld answer refers to the job's waiters.
	if len(e.freeJobs) < 4 && recording == nil {
		clear(j.batch.Blocks)
		clear(j.batch.Waiters)
		e.freeJobs = append(e.freeJobs, j)
	}
}

// failCalls fails all calls that wait for the result of an entry, including those in the apply queue.
func (e *execution) failCalls(why error) {
	for _, j := range e.jobs {
		j.failCalls(e.r, why)
	}
	e.r.inflight.failAll(why)
}

// failCalls fails the calls that the job has not completed. The job may be running.
func (j *ApplyJob) failCalls(r *Replica, why error) {
	for i := range j.batch.Waiters {
		r.answer(&j.batch.Waiters[i], nil, why)
	}
}

// withholdsAnswers reports whether the job leaves its callers to the replica.
func (j *ApplyJob) withholdsAnswers() bool {
	return j.batch.Recording != nil && j.batch.Recording.Withholds
}

func (e *execution) releaseMemory() {
	ReleaseBuffer(&e.jobs)
	e.freeJobs = nil
}

// Prefetch asks the processor to load what the next step needs.
func (j *ApplyJob) Prefetch() { j.applier.Prefetch(&j.batch) }

// NoteStep records the times of a step that has just ended, and returns the batch's last entry. executing is the number
// of groups that were executing entries when the step began.
func (j *ApplyJob) NoteStep(s *Shared, ended, took time.Duration, executing int32, done bool) (last raft.Index) {
	j.sharedTime += took - took/time.Duration(executing)
	if done && len(j.batch.Waiters) > 0 { // a batch without waiters was proposed on another server
		s.latency.apply.add(ended - j.queuedAt)
	}
	return j.batch.To - 1
}

// Answered returns the number of callers that a finished job has answered, and whether the next batch waits for them.
func (j *ApplyJob) Answered() (callers int, awaited bool) { return len(j.batch.Waiters), j.awaited }
