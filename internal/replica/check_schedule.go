package replica

import (
	"math/bits"
	"time"
)

// A check costs about as much as ten commands. If thousands of groups each checked their state a few seconds after every
// command, the checks would leave no time for commands. So a server with many groups staggers their checks.

const (
	// checkGap is the mean time between two automatic checks on a server that staggers them.
	checkGap = 10 * time.Millisecond
	// checkDelayPerGroup is how much each other group on the server delays the first automatic check after a restart. It is
	// about the time that one group needs to start serving again.
	checkDelayPerGroup = time.Millisecond
)

func (c *stateChecks) otherGroups() time.Duration {
	return time.Duration(c.r.shared.TailBudget.Replicas.Load() - 1)
}

// cycle returns the period in which each group of this server may start one automatic check. It returns zero if there
// are too few groups to stagger the checks.
func (c *stateChecks) cycle() time.Duration {
	if cycle := c.otherGroups() * checkGap; cycle > max(c.r.group.CheckInterval, time.Second) {
		return cycle
	}
	return 0
}

// nextTime returns the first time, at or after earliest, at which this group may start an automatic check.
func (c *stateChecks) nextTime(earliest time.Duration) time.Duration {
	cycle := c.cycle()
	if cycle == 0 {
		return earliest
	}
	// Multiples of the golden ratio spread consecutive ids evenly.
	offset, _ := bits.Mul64(uint64(c.r.group.ID)*0x9e3779b97f4a7c15, uint64(cycle))
	return earliest + (time.Duration(offset)+cycle-earliest%cycle)%cycle
}

// beginAt returns the earliest time for an automatic check after a restart. Thousands of groups would otherwise
// check their states while others still wait for a leader.
func (c *stateChecks) beginAt() time.Duration {
	if c.reopenedAt == 0 {
		return 0
	}
	return c.reopenedAt + c.otherGroups()*checkDelayPerGroup
}

// publishDelay is how long the leader waits for all reports before it publishes those that it has.
func (c *stateChecks) publishDelay() time.Duration { return 2 * c.r.timeoutMax() }
