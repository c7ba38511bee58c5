package replica

import (
	"container/heap"
	"math"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
)

// logBudget limits the total size of the logs of a server with several groups (design/server.md#budgets). It only chooses
// the logs that must shrink, and snapshot_reclaim.go compacts them. Entries stop counting towards the limit once their
// group is asked to delete them. A group that cannot compact, for example in quarantine, therefore does not force the
// others to shrink further.
type logBudget struct {
	several atomic.Bool  // more than one replica is running
	limit   atomic.Int64 // the largest SnapshotLogBytes plus the largest SnapshotKeepBytes
	stored  atomic.Int64 // the size of all logs
	wake    func(raft.GroupID)

	mu                  sync.Mutex
	logBytes, keepBytes int64
	counted             int64 // the sum of logShare.counted
	shares              shareHeap
}

// logShare is one replica's part of a logBudget. It is guarded by logBudget.mu.
type logShare struct {
	group     raft.GroupID
	stored    int64
	counted   int64       // the stored bytes, minus those that the replica was asked to delete
	asked     atomic.Bool // set when logBudget lowers the counted field, until the replica reads the new value
	heapIndex int
}

// shareBytesMin is the size below which a log is never asked to shrink. A sole voter appends a no-op entry in order to
// take a second snapshot. Without this minimum, that entry could trigger yet another snapshot.
const shareBytesMin = 512

// OnWake sets the function that schedules a turn for a replica because of something that another replica has done. That
// function is called during turns.
func (s *Shared) OnWake(wake func(raft.GroupID)) { s.logBudget.wake = wake }

func (b *logBudget) join(share *logShare, g *GroupOptions) {
	b.mu.Lock()
	defer b.mu.Unlock()
	const settingMax = math.MaxInt64 / 8 // sums must not overflow
	b.logBytes, b.keepBytes = max(b.logBytes, min(g.SnapshotLogBytes, settingMax)), max(b.keepBytes, min(g.SnapshotKeepBytes, settingMax))
	b.limit.Store(b.logBytes + b.keepBytes)
	b.several.Store(len(b.shares) > 0)
	if len(b.shares) == 1 && b.wake != nil {
		b.wake(b.shares[0].group) // make the first replica report its log size, which it skipped while it was alone
	}
	share.group = g.ID
	heap.Push(&b.shares, share)
}

func (b *logBudget) leave(share *logShare) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counted -= share.counted
	b.stored.Add(-share.stored)
	heap.Remove(&b.shares, share.heapIndex)
	b.several.Store(len(b.shares) > 1)
}

// report records the size of a replica's log. While the total exceeds the limit, it asks the largest logs to shrink.
func (b *logBudget) report(share *logShare, stored, counted int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stored.Add(stored - share.stored)
	share.stored = stored
	if !share.asked.Load() {
		b.count(share, counted)
	}
	// A log that must shrink keeps the same fraction as it would on a server with one group, but at most half, because each
	// snapshot costs disk syncs.
	kept := min(0.5, float64(b.keepBytes)/float64(b.limit.Load()))
	for b.counted > b.limit.Load() && b.shares[0].counted >= shareBytesMin {
		largest := b.shares[0]
		b.count(largest, int64(kept*float64(largest.counted)))
		if !largest.asked.Swap(true) && b.wake != nil {
			b.wake(largest.group)
		}
	}
}

func (b *logBudget) count(share *logShare, bytes int64) {
	b.counted += bytes - share.counted
	share.counted = bytes
	heap.Fix(&b.shares, share.heapIndex)
}

// takeRequest clears share.asked, and returns how many bytes of log the replica may keep.
func (b *logBudget) takeRequest(share *logShare) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	share.asked.Store(false)
	return share.counted
}

// overdrawn reports whether the logs exceed twice their limit. Compaction then stops waiting for lagging members.
func (b *logBudget) overdrawn() bool { return b.stored.Load() > 2*b.limit.Load() }

// shareHeap is a max-heap of shares, ordered by logShare.counted.
type shareHeap []*logShare

func (h shareHeap) Len() int { return len(h) }

func (h shareHeap) Less(i, j int) bool { return h[i].counted > h[j].counted }

func (h shareHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = i, j
}

// Push implements heap.Interface.
func (h *shareHeap) Push(x any) {
	share := x.(*logShare)
	share.heapIndex = len(*h)
	*h = append(*h, share)
}

// Pop implements heap.Interface.
func (h *shareHeap) Pop() any {
	old := *h
	share := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	return share
}
