package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// applyJob executes committed entries and completes the calls that are waiting for their results.
type applyJob struct {
	outcome
	timed
	a        *applier
	log      persistentlog.PersistentLog
	birth    *raft.Birth
	from, to raft.Index    // half open
	blocks   []chained     // what the tail held of it; none: it is read from the log
	waiters  []waiting     // those not answered yet: the rest of waitersKept
	bytes    int64         // of blocks held
	since    time.Duration // when it was handed to the apply lane

	waitersKept []waiting // to be used again

	next    raft.Index // where it stands
	applied int64      // bytes executed
	gone    bool       // its entries are not in the log any more: an installed snapshot covers them
	due     int64
	hasDue  bool
}

// applyReadBytes is how much one step reads from the log.
const applyReadBytes = 1 << 20

// Lane implements job.
func (j *applyJob) Lane() laneID { return laneApply }

// Step implements job. A step executes the entries that are in memory, or about 1 MiB of entries from the log.
func (j *applyJob) Step() (done bool) {
	done = true
	if j.a.answering != nil {
		j.a.answering(true)
		defer j.a.answering(false)
	}
	defer func() {
		if j.err != nil {
			j.a.giveUp(fenced(j.err)) // a batch is never left under way between steps
			j.giveUp(fenced(j.err))
		}
	}()
	defer guard(func() string { return fmt.Sprintf("apply entries %d to %d", j.a.through+1, j.a.index) }, &j.err)
	if j.err = j.a.broken; j.err != nil {
		return done
	}
	j.a.begin(j.birth)
	done, j.err = j.step()
	if errors.Is(j.err, errSuperseded) {
		j.gone, j.a.gap, j.err = true, true, nil
	}
	if j.err == nil {
		j.err = j.a.flush()
	}
	done = done || j.err != nil
	if done && j.err == nil {
		j.due, j.hasDue = j.a.nextDue()
		j.giveUp(nil) // those whose entries a restore in between has covered
	}
	return done
}

func (j *applyJob) step() (done bool, err error) {
	if len(j.blocks) > 0 && j.a.gap && j.blocks[0].block.First() > j.a.index+1 {
		j.gone = true // what stood before it is gone, too: the restore that covers both comes behind this job
		j.giveUp(nil)
		return true, nil
	}
	if len(j.blocks) > 0 {
		for i := range j.blocks {
			if err := j.block(j.blocks[i].block, j.blocks[i].after); err != nil {
				return true, err
			}
		}
		return true, nil
	}
	from := max(j.next, j.from, j.a.index+1)
	if from >= j.to {
		return true, nil
	}
	if j.a.gap && from > j.a.index+1 {
		return true, errSuperseded
	}
	blocks, err := j.log.Blocks(j.a.group, from, j.to, applyReadBytes)
	if errors.Is(err, persistentlog.ErrCompacted) {
		j.gone, j.a.gap = true, true
		j.giveUp(nil)
		return true, nil
	}
	if err != nil {
		return true, fmt.Errorf("cannot read entries from %d: %w", from, err)
	}
	for _, b := range blocks {
		if err := j.block(b, b.ChainAfter()); err != nil {
			return true, err
		}
	}
	return j.next >= j.to, nil
}

func (j *applyJob) block(b raft.Block, after uint64) error {
	if b.Next() <= j.a.index+1 {
		j.next = b.Next()
		return nil // a restore came in between and covers it
	}
	if err := j.a.apply(b, after, j.to, &j.waiters); err != nil {
		return err
	}
	j.next = min(b.Next(), j.to)
	j.applied += int64(b.Size())
	return nil
}

// Drop implements job.
func (j *applyJob) Drop(why error) {
	j.err = why
	j.giveUp(why)
}

// giveUp answers everybody who still waits: their commands are committed, and whether this machine will have executed
// them does not matter any more.
func (j *applyJob) giveUp(why error) {
	for i := range j.waiters {
		lastWord(&j.waiters[i], unknown(why))
	}
	j.waiters = nil
}

// applyBytesMax is about how much of the tail one applyJob holds, so that a read that comes after it waits for no more.
const applyBytesMax = 4 << 20

// dispatch hands what is committed, with those who wait for it, to the apply lane, as far as its bound allows.
func (r *replica) dispatch() {
	if !r.restored || !r.restoring.IsZero() {
		return
	}
	limit := r.commit + 1
	if r.apply.durable != nil {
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
	j.from, j.to = r.next, limit
	if k := r.tail.find(r.next); k < 0 {
		// What the tail does not hold is durable and is read from the log, beside the loop.
		if r.tail.first() > r.next {
			j.to = min(limit, r.tail.first())
		}
		j.bytes = applyReadBytes
	} else {
		for ; k < len(r.tail.blocks) && r.tail.blocks[k].block.First() < limit; k++ {
			b := r.tail.blocks[k]
			size := int64(b.block.Size())
			if j.bytes > 0 && (j.bytes+size > applyBytesMax || r.bounds.unapplied.passes(j.bytes+size) || r.shared.bounds.unapplied.passes(j.bytes+size)) {
				j.to = b.block.First()
				break
			}
			j.blocks = append(j.blocks, b)
			j.bytes += size
		}
	}
	k := r.waitersHead
	for k < len(r.waiters) && r.waiters[k].index < j.to {
		k++
	}
	j.waitersKept = append(j.waitersKept, r.waiters[r.waitersHead:k]...)
	j.waiters = j.waitersKept
	j.since = r.now
	clear(r.waiters[r.waitersHead:k])
	if r.waitersHead = k; k == len(r.waiters) {
		r.waiters, r.waitersHead = r.waiters[:0], 0
	} else if k > 1024 && k > len(r.waiters)/2 {
		n := copy(r.waiters, r.waiters[k:])
		clear(r.waiters[n:])
		r.waiters, r.waitersHead = r.waiters[:n], 0
	}
	r.next = j.to
	r.jobs++
	r.readiness.applies = append(r.readiness.applies, j)
	r.countQueued(j.bytes)
	r.add(j)
}

// nextBytes is what the next block to be applied adds to the unapplied bytes.
func (r *replica) nextBytes() int64 {
	if k := r.tail.find(r.next); k >= 0 {
		return int64(r.tail.blocks[k].block.Size())
	}
	return applyReadBytes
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
		return &applyJob{a: r.apply, log: r.shared.options.Log, birth: r.birth}
	}
	j := r.spare[n-1]
	r.spare = r.spare[:n-1]
	*j = applyJob{a: r.apply, log: r.shared.options.Log, birth: r.birth, blocks: j.blocks[:0], waitersKept: j.waitersKept[:0]}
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
	case j.gone && r.installed >= j.from:
		// A snapshot was installed meanwhile. Its restore stands behind this job, or will.
	case j.gone:
		r.fail(fmt.Errorf("cannot execute entry %d: it is no longer in the log", j.from))
		return
	default:
		r.applied = max(r.applied, j.to-1)
		r.snapshot.logBytes += j.applied
		r.snapshot.replay += j.took
		r.batching.apply.add(float64(j.took))
		r.node.Applied(now, r.applied, j.due, j.hasDue)
	}
	if len(r.spare) < 4 {
		clear(j.blocks)
		clear(j.waitersKept)
		r.spare = append(r.spare, j)
	}
}
