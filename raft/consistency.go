package raft

import (
	"fmt"
	"time"
)

// Level names a promise about how fresh the answer of a query is. The numbers are the same in every language and on the wire.
type Level uint8

const (
	// Linearizable: the answer reflects everything that was answered to any client before the query began (dissertation
	// 6.4). The answering server has the leader confirm its leadership. Needs a leader with a quorum.
	Linearizable Level = 0
	// Stale: the answer reflects what the answering server has applied, however old that is. Needs no other server.
	Stale Level = 1
	// Lease: as Linearizable, but a leader that holds a lease answers without asking other servers (dissertation
	// 6.4.1). This is safe while the clocks of the servers keep to the group's bound on their drift, and no machine
	// among them is suspended. If there is no lease, the level is Linearizable.
	Lease Level = 2
	// Bounded: the answer reflects everything that was answered up to Consistency.MaxAge before the query began, and
	// the log up to Consistency.MinIndex. Set one of the two, or both.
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

// Consistency is what the answer of a query has to reflect. The zero value is Linearizable.
type Consistency struct {
	Level Level
	// MaxAge is the maximum staleness, with Bounded: the answer reflects everything that was answered to others longer
	// ago than this. Zero: no limit. Only the answering server measures it, on its monotonic clock, so the clocks of
	// the servers need not agree. Time during which that server's machine was suspended is possibly not counted.
	MaxAge time.Duration
	// MinIndex is the entry up to which the state machine must have executed the log, at least, with Bounded. Zero: no
	// limit.
	MinIndex Index
}

// Validate returns an error if c is not a valid combination.
func (c Consistency) Validate() error {
	switch {
	case c.Level > Bounded:
		return fmt.Errorf("consistency: unknown level: %s", c.Level)
	case c.MaxAge < 0:
		return fmt.Errorf("consistency: MaxAge (%v) must not be negative", c.MaxAge)
	case c.Level != Bounded && (c.MaxAge != 0 || c.MinIndex != 0):
		return fmt.Errorf("consistency: MaxAge (%v) and MinIndex (%d) apply only to bounded reads, not to %s reads", c.MaxAge, c.MinIndex, c.Level)
	case c.Level == Bounded && c.MaxAge == 0 && c.MinIndex == 0:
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
