package replica

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Holds reports whether proposals should wait for a later call to Turn, so that more of them share one sync. They wait
// while the leader's previous batch is being saved. If batches are small and disk writes account for most of their
// latency, proposals also wait until the previous batch's callers have received their results. This gives those callers
// time to add their next proposals to the waiting batch.
func (r *Replica) Holds() bool {
	if r.role != raft.RoleLeader || r.stopErr != nil {
		return false
	}
	// The followers can commit a batch without the leader's disk. A slow save on the leader must then not delay the next one.
	saving := r.inflight.end > r.tail.SavedEnd && r.inflight.end > r.commit+1
	awaitsResults := r.inflight.end > r.applied+1 && r.now < r.batching.holdUntil
	return saving || awaitsResults
}

// heldProposalBytesMax limits the proposals that wait for a later turn. Above this size, writing them takes longer than
// an additional turn, so waiting gains nothing.
const heldProposalBytesMax = 1 << 20

// A batch above one of these sizes is limited by the CPU rather than by syncs. It is then faster to prepare the next
// batch in parallel than to wait. If a sync takes longer than smallBatchSync, the sizes are scaled up in proportion.
const (
	smallBatchEntries = 256
	smallBatchBytes   = 64 << 10
	smallBatchSync    = 500 * time.Microsecond
)

// movingAverage is an exponential moving average in which the newest value has a weight of one eighth.
type movingAverage float64

func (a *movingAverage) add(value float64) { *a += (movingAverage(value) - *a) / 8 }

// batchStats measures a leader's recent batches, to decide whether the next batch waits for the results of the previous
// one (design/server.md#batching). Waiting changes when commands are appended, but never their order or their results.
type batchStats struct {
	entries, bytes                  movingAverage
	saveTime, commitTime, applyTime movingAverage // in nanoseconds; saveTime and commitTime start at the append
	syncTime                        time.Duration // estimates the duration of a sync alone, from the fastest recent saves
	holdUntil                       time.Duration // the time until which the next batch may wait for the previous batch's results
}

// recordSave records how long a save took, including its time in the queue. syncTime falls immediately but rises slowly,
// so that a brief overload is not mistaken for a slow disk.
func (b *batchStats) recordSave(took time.Duration) {
	b.saveTime.add(float64(took))
	if b.syncTime == 0 || took < b.syncTime {
		b.syncTime = took
	} else {
		b.syncTime += min(took-b.syncTime, b.syncTime) / 64
	}
}

// recordBatch adds a new batch to the averages, and decides how long the next batch may wait.
func (b *batchStats) recordBatch(now time.Duration, entries, bytes int) {
	b.entries.add(float64(entries))
	b.bytes.add(float64(bytes))
	b.holdUntil = 0
	scale := max(1, movingAverage(b.syncTime)/movingAverage(smallBatchSync))
	small := b.entries <= scale*smallBatchEntries && b.bytes <= scale*smallBatchBytes
	if small && b.commitTime+b.applyTime < 2*b.saveTime {
		b.holdUntil = now + time.Duration(4*b.saveTime)
	}
}

// CallersPerYield is about how many goroutines the scheduler runs before it resumes one that has yielded.
const CallersPerYield = 32

// ProposalCount returns the number of queued proposals.
func (b *Inbox) ProposalCount() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.pending.proposals)
}
