package replica

import (
	"iter"
	"math/bits"
	"sync/atomic"
	"time"
)

// LatencyStatus contains a latency histogram for each stage of command processing. Replication includes the time
// counted in Disk. All stages except Disk are measured only on the leader.
type LatencyStatus struct {
	Queue       durationStatus // time from the arrival of a batch's first command until the batch is appended
	Replication durationStatus // time from append to commit, when a majority has the batch on disk
	Apply       durationStatus // time from commit until the batch is executed and its callers have their results
	Disk        durationStatus // duration of each PersistentLog.Save call, measured on every server
}

// Stages returns an iterator over the name and histogram of each stage.
func (l *LatencyStatus) Stages() iter.Seq2[string, durationStatus] {
	return func(yield func(string, durationStatus) bool) {
		_ = yield("queue", l.Queue) && yield("replication", l.Replication) && yield("apply", l.Apply) && yield("disk", l.Disk)
	}
}

// durationBuckets is the number of buckets of a histogram.
const durationBuckets = 21

// firstBucketLimit is the upper limit of the first bucket.
const firstBucketLimit = 25 * time.Microsecond

// durationStatus is a histogram of durations.
type durationStatus struct {
	Count uint64
	Sum   time.Duration
	// Buckets holds non-cumulative counts. A duration is counted in the first bucket whose limit it does not exceed.
	// The last bucket has no limit.
	Buckets [durationBuckets]uint64
}

// Limit returns the upper limit of a bucket. The limit is 25 µs for the first bucket and doubles with each subsequent
// bucket. ok is false for the last bucket, which has no limit.
func (durationStatus) Limit(bucket int) (limit time.Duration, ok bool) {
	if bucket < 0 || bucket >= durationBuckets-1 {
		return 0, false
	}
	return firstBucketLimit << bucket, true
}

// histogram counts durations. Its methods may be called from any goroutine.
type histogram struct {
	buckets [durationBuckets]atomic.Uint64
	sum     atomic.Int64
}

// add records one duration. The duration can be slightly negative if its start and end times were read on different goroutines.
func (h *histogram) add(d time.Duration) {
	d = max(d, 0)
	bucket := bits.Len64(uint64(max(d-1, 0) / firstBucketLimit))
	h.buckets[min(bucket, durationBuckets-1)].Add(1)
	h.sum.Add(int64(d))
}

func (h *histogram) status() (s durationStatus) {
	s.Sum = time.Duration(h.sum.Load())
	for i := range h.buckets {
		s.Buckets[i] = h.buckets[i].Load()
		s.Count += s.Buckets[i]
	}
	return s
}

// stageLatencies holds the histograms that all replicas of a server share.
type stageLatencies struct{ queue, disk, replication, apply histogram }

func (l *stageLatencies) status() LatencyStatus {
	return LatencyStatus{Queue: l.queue.status(), Disk: l.disk.status(), Replication: l.replication.status(), Apply: l.apply.status()}
}
