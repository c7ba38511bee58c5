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

// heldProposalBytesMax is how much may wait: beyond it a sync is busy for longer than a turn costs.
const heldProposalBytesMax = 1 << 20

// A batch above one of these sizes costs more in processor time than in syncs. It is faster to prepare the next one
// meanwhile.
const (
	smallBatchEntries = 32
	smallBatchBytes   = 32 << 10
)

// movingAverage is a moving average in which the newest value counts for an eighth.
type movingAverage float64

func (a *movingAverage) add(value float64) { *a += (movingAverage(value) - *a) / 8 }

// batchStats decides from a leader's recent batches whether the next one waits for the answers to the previous one
// (decision 49). It changes when commands are appended, never their order or their results.
type batchStats struct {
	entries, bytes                  movingAverage
	saveTime, commitTime, applyTime movingAverage // nanoseconds; save and commit both count from the append
	holdUntil                       time.Duration // the first turn from then on ends the wait
}

// recordBatch notes a new batch.
func (b *batchStats) recordBatch(now time.Duration, entries, bytes int) {
	b.entries.add(float64(entries))
	b.bytes.add(float64(bytes))
	b.holdUntil = 0
	small := b.entries <= smallBatchEntries && b.bytes <= smallBatchBytes
	if small && b.commitTime+b.applyTime < 2*b.saveTime {
		b.holdUntil = now + time.Duration(4*b.saveTime)
	}
}

// concurrencyTracker remembers whether recent turns had several callers at once. Only turns change it.
type concurrencyTracker struct{ turnsLeft atomic.Int32 }

// concurrentTurns is after how many turns with a single request its caller is assumed to be alone.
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
