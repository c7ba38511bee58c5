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
	outcome
	timed
	a         *apply.Applier
	answering func(begins bool) // Options.Answering for this group, or nil
	batch     apply.Batch
	bytes     int64         // what the job counts towards the limit of unapplied bytes
	since     time.Duration // when the job was queued

	due    int64 // the cluster time of the next timer after the batch, if hasDue is true
	hasDue bool
}

// Lane implements job.
func (j *applyJob) Lane() laneID { return laneApply }

// Step implements job. A step executes the entries that are in memory, or about 1 MiB of entries from the log.
func (j *applyJob) Step() (done bool) {
	if j.answering != nil {
		j.answering(true)
		defer j.answering(false)
	}
	defer panics.Recover(func() string { return fmt.Sprintf("find the next timer after entry %d", j.a.Applied()) }, &j.err)
	if done, j.err = j.a.Execute(&j.batch); done && j.err == nil {
		j.due, j.hasDue = j.a.NextDue()
	}
	return done
}

// Drop implements job.
func (j *applyJob) Drop(why error) {
	j.err = why
	j.batch.FailWaiters(why)
}

// applyBytesMax is about how much of the tail one applyJob holds, so that a read that comes after it waits for no more.
const applyBytesMax = 4 << 20

// dispatch hands what is committed, with those who wait for it, to the apply lane, as far as its bound allows.
func (r *replica) dispatch() {
	if !r.restored || !r.restoring.IsZero() {
		return
	}
	limit := r.commit + 1
	if r.apply.Durable() {
		// A durable machine must not be ahead of the log that would be loaded after a crash.
		limit = min(limit, r.tail.saved)
	}
	if r.setBack.appended >= r.tail.saved || r.uploading() {
		limit = min(limit, r.tail.saved) // a set-back and its trial read executed entries from the log
	}
	behind := false
	for r.next < limit {
		if behind = r.jobs > 0 && r.unappliedFull(r.nextBytes()); behind {
			break
		}
		r.dispatchJob(limit)
	}
	r.bounds.behind.Store(behind)
	r.dispatchReads()
}

func (r *replica) dispatchJob(limit raft.Index) {
	j := r.applyJob()
	j.batch.From, j.batch.To = r.next, limit
	if k := r.tail.find(r.next); k < 0 {
		// What the tail does not hold is durable and is read from the log, beside the loop.
		if r.tail.first() > r.next {
			j.batch.To = min(limit, r.tail.first())
		}
		j.bytes = apply.LogReadBytes
	} else {
		for ; k < len(r.tail.blocks) && r.tail.blocks[k].Block.First() < limit; k++ {
			b := r.tail.blocks[k]
			size := int64(b.Block.Size())
			if j.bytes > 0 && (j.bytes+size > applyBytesMax || r.bounds.unapplied.passes(j.bytes+size) || r.shared.bounds.unapplied.passes(j.bytes+size)) {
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
	j.since = r.now
	clear(r.waiters[r.waitersHead:k])
	if r.waitersHead = k; k == len(r.waiters) {
		r.waiters, r.waitersHead = r.waiters[:0], 0
	} else if k > 1024 && k > len(r.waiters)/2 {
		n := copy(r.waiters, r.waiters[k:])
		clear(r.waiters[n:])
		r.waiters, r.waitersHead = r.waiters[:n], 0
	}
	r.next = j.batch.To
	r.jobs++
	r.readiness.applies = append(r.readiness.applies, j)
	r.countQueued(j.bytes)
	r.add(j)
}

// nextBytes is what the next block to be applied adds to the unapplied bytes.
func (r *replica) nextBytes() int64 {
	if k := r.tail.find(r.next); k >= 0 {
		return int64(r.tail.blocks[k].Block.Size())
	}
	return apply.LogReadBytes
}

func (r *replica) unappliedFull(bytes int64) bool {
	return r.bounds.unapplied.full(bytes) || r.shared.bounds.unapplied.full(bytes)
}

func (r *replica) countQueued(bytes int64) {
	r.queued += bytes
	r.bounds.unapplied.add(bytes)
	r.shared.bounds.unapplied.add(bytes)
}

// applyJob returns a job to be filled in, one that was used before if there is one.
func (r *replica) applyJob() *applyJob {
	n := len(r.spare)
	if n == 0 {
		return &applyJob{a: r.apply, answering: r.answering, batch: apply.Batch{Bootstrap: r.birth}}
	}
	j := r.spare[n-1]
	r.spare = r.spare[:n-1]
	*j = applyJob{a: r.apply, answering: r.answering, batch: apply.Batch{
		Bootstrap: r.birth, Blocks: j.batch.Blocks[:0], Waiters: j.batch.Waiters[:0],
	}}
	return j
}

func (r *replica) finishApply(now time.Duration, j *applyJob) {
	r.jobs--
	r.readiness.applies = slices.Delete(r.readiness.applies, 0, 1)
	r.countQueued(-j.bytes)
	if r.fence != nil {
		return
	}
	switch {
	case j.err != nil:
		r.failRead(j.err)
		return
	case j.batch.Superseded && r.installed >= j.batch.From:
		// A snapshot was installed meanwhile. Its restore stands behind this job, or will.
	case j.batch.Superseded:
		r.fail(fmt.Errorf("cannot execute entry %d: it is no longer in the log", j.batch.From))
		return
	default:
		r.applied = max(r.applied, j.batch.To-1)
		r.snapshot.logBytes += j.batch.ExecutedBytes
		r.snapshot.replay += j.took
		r.batching.apply.add(float64(j.took))
		r.node.Applied(now, r.applied, j.due, j.hasDue)
	}
	if len(r.spare) < 4 {
		clear(j.batch.Blocks)
		clear(j.batch.Waiters)
		r.spare = append(r.spare, j)
	}
}
