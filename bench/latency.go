package main

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// latencyHistogram counts durations in buckets. The width of a bucket is at most 1/32 of its value. All methods are
// safe for concurrent use.
type latencyHistogram struct {
	buckets [60 * 32]atomic.Uint64
}

func (l *latencyHistogram) add(took time.Duration) {
	value, shift := uint64(max(took, 0)), 0
	if n := bits.Len64(value); n > 6 {
		shift = n - 6
	}
	l.buckets[uint64(shift)*32+value>>shift].Add(1)
}

// quantile returns the duration that the given fraction of operations did not exceed. Pass 0.99 for the 99th
// percentile.
func (l *latencyHistogram) quantile(part float64) time.Duration {
	total := uint64(0)
	for i := range l.buckets {
		total += l.buckets[i].Load()
	}
	rank := uint64(part * float64(total))
	for i := range l.buckets {
		if n := l.buckets[i].Load(); n <= rank {
			rank -= n
			continue
		}
		if i < 64 {
			return time.Duration(i)
		}
		shift := i/32 - 1
		return time.Duration(i-shift*32) << shift
	}
	return 0
}
