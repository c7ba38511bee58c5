package replica

import "sync/atomic"

// bound limits the bytes in a queue. Its counters may be read from any goroutine.
type bound struct {
	Max     int64
	bytes   atomic.Int64
	peak    atomic.Int64
	refused atomic.Uint64
}

// BoundStatus is the state of a queue with a size limit.
type BoundStatus struct {
	Bytes     int64  // bytes currently queued
	BytesPeak int64  // highest value of Bytes since the server started
	BytesMax  int64  // size limit of the queue, in bytes
	Refused   uint64 // requests refused because the queue was full
}

func (b *bound) add(n int64) {
	v := b.bytes.Add(n)
	for n > 0 {
		p := b.peak.Load()
		if v <= p || b.peak.CompareAndSwap(p, v) {
			return
		}
	}
}

// isFull reports whether n more bytes would exceed the limit. An empty queue accepts a request of any size.
func (b *bound) isFull(n int64) bool {
	now := b.bytes.Load()
	return now > 0 && now+n > b.Max
}

// wouldExceed is like isFull, but makes no exception for an empty queue.
func (b *bound) wouldExceed(n int64) bool { return b.bytes.Load()+n > b.Max }

// Status returns the current and peak usage, the limit, and the number of refusals.
func (b *bound) Status() BoundStatus {
	return BoundStatus{Bytes: b.bytes.Load(), BytesPeak: b.peak.Load(), BytesMax: b.Max, Refused: b.refused.Load()}
}

// queueLimits holds the limits of the three queues of one group, or of a whole server.
type queueLimits struct {
	inbox, uncommitted, unapplied bound
	// applyBlocked is true while committed entries wait for space in the apply queue. New requests are then refused.
	applyBlocked atomic.Bool
}
