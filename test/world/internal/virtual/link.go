//go:build linux

package virtual

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Link describes the network between two machines. Both directions are alike, and do not affect each other.
type Link struct {
	// BytesPerSecond is the bandwidth that all connections share. 0 means unlimited, and the last two fields then have no effect.
	BytesPerSecond int
	RoundTrip      time.Duration
	// Queue is the longest wait in the link's queue. While that is full, the connections keep their data and take turns.
	Queue time.Duration
	// SocketBytes is how much data a connection keeps before a write blocks.
	SocketBytes int
}

// link is one direction of a Link.
type link struct {
	Link
	system  *System
	freeAt  time.Duration // when the last byte in the queue will have left
	waiting []*conn       // the connections with unsent data, in the order of their turns

	dropsLarge bool
}

// A segment is the data that arrives at once. It occupies its link for segmentTime. Real packets are smaller, but would
// cost more processor time.
const segmentTime = 20 * time.Millisecond

func (m *Machine) linkTo(other *Machine) *link {
	if m.links[other] == nil {
		m.links[other] = &link{system: m.system}
		if m != other && m.system.LinkBetween != nil {
			m.links[other].Link = m.system.LinkBetween(m, other)
		}
	}
	return m.links[other]
}

// latency returns the time that a small packet would take if it were sent now.
func (l *link) latency() time.Duration {
	return max(0, l.freeAt-l.system.Elapsed()) + l.RoundTrip/2
}

// send transmits data after all earlier data of c. nil is the end of the stream.
func (l *link) send(c *conn, data []byte) {
	if l.BytesPerSecond == 0 {
		c.deliver(data, l.latency())
		return
	}
	c.unsent, c.unsentBytes = append(c.unsent, data), c.unsentBytes+len(data)
	if len(c.unsent) > 1 {
		return
	}
	l.waiting = append(l.waiting, c)
	if len(l.waiting) == 1 {
		l.fillQueue()
	}
}

// fillQueue moves segments from the waiting connections into the queue. If that is full, it continues later.
func (l *link) fillQueue() {
	now := l.system.Elapsed()
	for len(l.waiting) > 0 && l.freeAt-now <= l.Queue {
		c := l.waiting[0]
		l.waiting = slices.Delete(l.waiting, 0, 1)
		l.takeTurn(c, now)
		if len(c.unsent) > 0 {
			l.waiting = append(l.waiting, c)
		}
	}
	if len(l.waiting) > 0 {
		var kernel *Process // The timer belongs to no process, so that no pause stops it.
		kernel.Do(func() { time.AfterFunc(l.freeAt-now-l.Queue+rand.N(wireDelay), l.fillQueue) })
	}
}

// takeTurn moves one segment of c into the queue.
func (l *link) takeTurn(c *conn, now time.Duration) {
	wasFull := c.unsentBytes >= l.SocketBytes
	if c.reset || c.peer.closed {
		c.unsent, c.unsentBytes = nil, 0
	}
	for free := l.BytesPerSecond / int(time.Second/segmentTime); free > 0 && len(c.unsent) > 0; {
		data := c.unsent[0]
		if len(data) > free {
			data, c.unsent[0] = data[:free], data[free:]
		} else {
			c.unsent = c.unsent[1:]
		}
		free, c.unsentBytes = free-len(data), c.unsentBytes-len(data)
		l.freeAt = max(l.freeAt, now) + time.Duration(len(data))*time.Second/time.Duration(l.BytesPerSecond)
		c.deliver(data, l.latency())
	}
	if wasFull {
		signal(c.write.woken)
	}
}
