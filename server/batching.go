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
	if r.role != raft.RoleLeader || r.fence != nil {
		return false
	}
	saving := r.ownNext > r.tail.saved && r.ownNext > r.commit+1
	return saving || r.ownNext > r.applied+1 && r.now < r.batching.until
}

// holdBytesMax is how much may wait: beyond it a sync is busy for longer than a turn costs.
const holdBytesMax = 1 << 20

// A batch above one of these sizes costs more in processor time than in syncs. It is faster to prepare the next one
// meanwhile.
const (
	smallBatchEntries = 32
	smallBatchBytes   = 32 << 10
)

// average is a moving average in which the newest value counts for an eighth.
type average float64

func (a *average) add(value float64) { *a += (average(value) - *a) / 8 }

// batching decides from a leader's recent batches whether the next one waits for the answers to the previous one
// (decision 49). It changes when commands are appended, never their order or their results.
type batching struct {
	entries, bytes      average
	save, commit, apply average       // nanoseconds; save and commit both count from the append
	until               time.Duration // the first turn from then on ends the wait
}

// appended notes a new batch.
func (b *batching) appended(now time.Duration, entries, bytes int) {
	b.entries.add(float64(entries))
	b.bytes.add(float64(bytes))
	b.until = 0
	small := b.entries <= smallBatchEntries && b.bytes <= smallBatchBytes
	if small && b.commit+b.apply < 2*b.save {
		b.until = now + time.Duration(4*b.save)
	}
}

// crowd remembers whether recent turns had several callers at once. Only turns change it.
type crowd struct{ turnsLeft atomic.Int32 }

// crowdTurns is after how many turns with a single request its caller is assumed to be alone.
const crowdTurns = 4

func (c *crowd) note(requests int) {
	switch {
	case requests > 1:
		c.turnsLeft.Store(crowdTurns)
	case requests == 1 && c.present():
		c.turnsLeft.Add(-1)
	}
}

func (c *crowd) present() bool { return c.turnsLeft.Load() > 0 }
