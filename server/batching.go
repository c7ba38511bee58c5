package server

import (
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Holds reports whether proposals should wait for a later call to Turn, so that more of them share one sync. They wait
// while the leader's previous batch is being saved. If batches are small and disk writes account for most of their
// latency, proposals also wait until the previous batch's callers have received their results. This gives those callers
// time to add their next proposals to the waiting batch.
func (r *replica) Holds() bool {
	if r.role != raft.RoleLeader || r.stopErr != nil {
		return false
	}
	saving := r.lastProposalEnd > r.tail.savedEnd && r.lastProposalEnd > r.commit+1
	return saving || r.lastProposalEnd > r.applied+1 && r.now < r.batching.holdUntil
}

// heldProposalBytesMax limits the proposals that wait for a later turn. Above this size, writing them takes longer than
// an additional turn, so waiting gains nothing.
const heldProposalBytesMax = 1 << 20

// A batch above one of these sizes is limited by the CPU rather than by syncs. It is then faster to prepare the next
// batch in parallel than to wait.
const (
	smallBatchEntries = 32
	smallBatchBytes   = 32 << 10
)

// movingAverage is an exponential moving average in which the newest value has a weight of one eighth.
type movingAverage float64

func (a *movingAverage) add(value float64) { *a += (movingAverage(value) - *a) / 8 }

// batchStats measures a leader's recent batches, to decide whether the next batch waits for the results of the previous
// one (decision 49). Waiting changes when commands are appended, but never their order or their results.
type batchStats struct {
	entries, bytes                  movingAverage
	saveTime, commitTime, applyTime movingAverage // in nanoseconds; saveTime and commitTime start at the append
	holdUntil                       time.Duration // the first turn at or after this time stops waiting
}

// recordBatch adds a new batch to the averages, and decides how long the next batch may wait.
func (b *batchStats) recordBatch(now time.Duration, entries, bytes int) {
	b.entries.add(float64(entries))
	b.bytes.add(float64(bytes))
	b.holdUntil = 0
	small := b.entries <= smallBatchEntries && b.bytes <= smallBatchBytes
	if small && b.commitTime+b.applyTime < 2*b.saveTime {
		b.holdUntil = now + time.Duration(4*b.saveTime)
	}
}

// concurrencyTracker records whether recent turns served several callers at once. Only the event loop updates it.
type concurrencyTracker struct{ turnsLeft atomic.Int32 }

// concurrentTurns is the number of turns with a single request after which the group assumes that it has only one
// caller.
const concurrentTurns = 4

func (c *concurrencyTracker) recordTurn(requests int) {
	switch {
	case requests > 1:
		c.turnsLeft.Store(concurrentTurns)
	case requests == 1 && c.hasConcurrentCallers():
		c.turnsLeft.Add(-1)
	}
}

func (c *concurrencyTracker) hasConcurrentCallers() bool { return c.turnsLeft.Load() > 0 }
