package server

import (
	"iter"
	"math/bits"
	"sync/atomic"
	"time"
)

// latencyStatus says how long the stages of commands took. Disk is a part of Replication. All others exist only on the
// server that was leader.
type latencyStatus struct {
	Queue       durationStatus // from the arrival of the first command of a block until the block is appended to the log
	Replication durationStatus // from then until the block is committed: a majority has it on disk
	Apply       durationStatus // from then until the state machine has executed it, and its callers are answered
	Disk        durationStatus // one call of PersistentLog.Save, on every server
}

// Stages returns the stages by name.
func (l *latencyStatus) Stages() iter.Seq2[string, durationStatus] {
	return func(yield func(string, durationStatus) bool) {
		_ = yield("queue", l.Queue) && yield("replication", l.Replication) && yield("apply", l.Apply) && yield("disk", l.Disk)
	}
}

// durationBuckets is the number of buckets of a histogram.
const durationBuckets = 21

// durationLeast is the upper limit of the first bucket.
const durationLeast = 25 * time.Microsecond

// durationStatus is a histogram of durations.
type durationStatus struct {
	Count uint64
	Sum   time.Duration
	// Buckets counts the durations by size. Each is in one bucket only: the first one whose limit it does not
	// exceed, or else the last one.
	Buckets [durationBuckets]uint64
}

// Limit returns the upper limit of a bucket: 25 µs for the first one, and twice that of the one before for each
// remaining server. ok is false for the last one, which has no limit.
func (durationStatus) Limit(bucket int) (limit time.Duration, ok bool) {
	if bucket < 0 || bucket >= durationBuckets-1 {
		return 0, false
	}
	return durationLeast << bucket, true
}

// durations counts durations. Its methods may be called from any goroutine.
type durations struct {
	buckets [durationBuckets]atomic.Uint64
	sum     atomic.Int64
}

// add counts one. A clock that is read on two goroutines may show a little less than nothing.
func (h *durations) add(d time.Duration) {
	d = max(d, 0)
	bucket := bits.Len64(uint64(max(d-1, 0) / durationLeast))
	h.buckets[min(bucket, durationBuckets-1)].Add(1)
	h.sum.Add(int64(d))
}

func (h *durations) status() (s durationStatus) {
	s.Sum = time.Duration(h.sum.Load())
	for i := range h.buckets {
		s.Buckets[i] = h.buckets[i].Load()
		s.Count += s.Buckets[i]
	}
	return s
}

// latency is what all replicas of a server have counted.
type latency struct{ queue, disk, replication, apply durations }

func (l *latency) status() latencyStatus {
	return latencyStatus{Queue: l.queue.status(), Disk: l.disk.status(), Replication: l.replication.status(), Apply: l.apply.status()}
}
