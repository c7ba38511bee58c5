package raft

import (
	"fmt"
	"time"
)

// Level specifies how recent a query's result must be. The numbers are the same in all bindings and on the wire.
type Level uint8

const (
	// Linearizable: the result includes every write acknowledged before the query began, and is never older than an
	// earlier result (dissertation 6.4). The leader must first confirm its leadership with a quorum.
	Linearizable Level = 0
	// Stale: the answer reflects what the answering server has applied, however old that is. Needs no other server.
	Stale Level = 1
	// Lease: like Linearizable, but a leader that holds a lease answers without asking other servers (dissertation
	// 6.4.1). This is safe only if clock drift stays within Config.ClockDriftPPM and no server's machine is suspended.
	// Without a lease, the query falls back to Linearizable.
	Lease Level = 2
	// Bounded: the result is at most Consistency.MaxAge old, and includes the log up to Consistency.MinIndex. Set one
	// of the two, or both.
	Bounded Level = 3
)

// String returns the level's name as commands and documents show it.
func (l Level) String() string {
	switch l {
	case Linearizable:
		return "linearizable"
	case Stale:
		return "stale"
	case Lease:
		return "lease"
	case Bounded:
		return "bounded"
	}
	return fmt.Sprintf("level-%d", uint8(l))
}

// Consistency specifies how recent a query's result must be. The zero value is Linearizable.
type Consistency struct {
	Level Level
	// MaxAge is the maximum staleness of a Bounded query. For example, with one second the result includes every write
	// acknowledged more than a second before the query began. Zero means no limit. The answering server measures the
	// age on its own monotonic clock, so clocks need not agree. That clock may stop while the machine is suspended.
	MaxAge time.Duration
	// MinIndex is the entry that a server must have applied before it answers a Bounded query. Zero means no limit.
	MinIndex Index
}

// Validate returns an error if c is not a valid combination.
func (c Consistency) Validate() error {
	hasBound := c.MaxAge != 0 || c.MinIndex != 0
	switch {
	case c.Level > Bounded:
		return fmt.Errorf("consistency: unknown level: %s", c.Level)
	case c.MaxAge < 0:
		return fmt.Errorf("consistency: MaxAge (%v) must not be negative", c.MaxAge)
	case c.Level != Bounded && hasBound:
		return fmt.Errorf("consistency: MaxAge (%v) and MinIndex (%d) apply only to bounded reads, not to %s reads", c.MaxAge, c.MinIndex, c.Level)
	case c.Level == Bounded && !hasBound:
		return fmt.Errorf("consistency: bounded needs MaxAge or MinIndex; use stale for a read with no staleness limit")
	}
	return nil
}

// String returns the level with its bounds.
func (c Consistency) String() string {
	s := c.Level.String()
	if c.MaxAge != 0 {
		s += fmt.Sprintf(" max-age %v", c.MaxAge)
	}
	if c.MinIndex != 0 {
		s += fmt.Sprintf(" min-index %d", c.MinIndex)
	}
	return s
}
