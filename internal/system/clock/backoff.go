package clock

import "time"

// Backoff iterates over the delays of a retry loop. Each delay is twice the one before, up to a limit.
//
// It is not an iter.Seq, because that can deepen the stack of each waiting Query, which slows down readers.
type Backoff struct{ first, limit, delay time.Duration }

// NewBackoff returns a Backoff that begins with the delay first.
func NewBackoff(first, limit time.Duration) Backoff {
	return Backoff{first: first, limit: limit, delay: first}
}

// Next returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	delay := b.delay
	b.delay = min(2*delay, b.limit)
	return delay
}

// Reset makes Next begin with the first delay again.
func (b *Backoff) Reset() { b.delay = b.first }
