package server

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

// isFull reports whether n bytes more would pass the bound. What is empty takes anything.
func (b *bound) isFull(n int64) bool {
	now := b.bytes.Load()
	return now > 0 && now+n > b.Max
}

// wouldExceed reports whether n bytes, which something that is not empty any more has in part already, would pass the bound.
func (b *bound) wouldExceed(n int64) bool { return b.bytes.Load()+n > b.Max }

// Status returns the current and peak usage, the limit, and the number of refusals.
func (b *bound) Status() BoundStatus {
	return BoundStatus{Bytes: b.bytes.Load(), BytesPeak: b.peak.Load(), BytesMax: b.Max, Refused: b.refused.Load()}
}

// queueLimits are the three queues that are limited, for one group or for a server.
type queueLimits struct {
	inbox, uncommitted, unapplied bound
	// applyBlocked: something is committed that finds no room on its way to the state machine, so no more should come.
	applyBlocked atomic.Bool
}
