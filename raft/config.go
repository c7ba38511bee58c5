package raft

import (
	"errors"
	"fmt"
	"time"
)

// Config has the settings of a Node. They are fixed at its start. A zero field takes the default in its comment.
type Config struct {
	Group GroupID
	ID    ServerID
	Store StoreID

	// Founders are the initial voters of the group, with their addresses. Leave their stores zero: the bootstrap sets
	// them. The list is used only until the group is bootstrapped. Leave it empty for a server that joins later.
	Founders []Member
	// Limits are the group's limits. Bootstrap uses only the value on the initial member with the lowest id.
	Limits GroupLimits

	// ElectionTimeoutMin and ElectionTimeoutMax are the bounds of the random time without a leader after which a server
	// starts an election (dissertation 3.4). A leader that has no answer from a quorum for ElectionTimeoutMax steps
	// down. Both are raised while the network or the disks are too slow for them (Node.ElectionTimeouts). Defaults:
	// 300 ms and 600 ms.
	ElectionTimeoutMin time.Duration
	ElectionTimeoutMax time.Duration
	// HeartbeatInterval is the time between the heartbeats of an idle leader, at most a third of ElectionTimeoutMin.
	// Default: 60 ms.
	HeartbeatInterval time.Duration

	// Run must be a new random number at each start. It lets the Node recognize late responses to requests that were
	// sent before a restart.
	Run RunID

	// Priority is this server's leadership priority. A leader transfers leadership to a voter that has a higher priority
	// and has caught up. Elections ignore priorities. Default: 0.
	Priority uint8

	// ClockDriftPPM, if it is not zero, allows leases (Node.Lease). It is the maximum difference between the rates of
	// any two servers' monotonic clocks, in parts per million. Set it on all servers of a group. If it or
	// ElectionTimeoutMin can change at a restart, call Node.ResumePromise.
	ClockDriftPPM uint32

	// JoinTimeout is how long a new voter may be unreachable before the membership change is given up. It is also how
	// long the leader tries to inform a removed server of its removal. Default: 30 s.
	JoinTimeout time.Duration

	MessageBytesMax     int // size of an append message; a single block may exceed it. Default: 4 MiB
	InflightBytesMax    int // unacknowledged bytes per follower. Default: 16 MiB
	InflightMessagesMax int // unacknowledged messages per follower. Default: 256
	UncommittedBytesMax int // uncommitted bytes in the leader's log. Default: 64 MiB

	// SnapshotsOnDemand allows snapshot pointers that have no file (SnapshotMeta.IsSyncPoint). The leader's server must then take a
	// snapshot when Node.SnapshotDemand asks for one. As a last resort, a server that cannot restore its state may also be elected.
	SnapshotsOnDemand bool

	// Witness makes this server a voter that executes nothing. Never call Applied for it, and see Node.WantSnapshot. It leads
	// only to pass on its log or snapshot, and meanwhile refuses proposals and membership changes with ErrNotLeader.
	Witness bool

	// Seed is the seed of the random election timeouts. Give each server a different one.
	Seed uint64
}

func (c Config) withDefaults() Config {
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	defInt := func(d *int, v int) {
		if *d == 0 {
			*d = v
		}
	}
	if c.ElectionTimeoutMin == 0 && c.ElectionTimeoutMax > 0 {
		c.ElectionTimeoutMin = c.ElectionTimeoutMax / 2
	}
	def(&c.ElectionTimeoutMin, 300*time.Millisecond)
	def(&c.ElectionTimeoutMax, 2*c.ElectionTimeoutMin)
	def(&c.HeartbeatInterval, c.ElectionTimeoutMin/5)
	def(&c.JoinTimeout, 30*time.Second)
	defInt(&c.MessageBytesMax, 4<<20)
	defInt(&c.InflightBytesMax, 16<<20)
	defInt(&c.InflightMessagesMax, 256)
	defInt(&c.UncommittedBytesMax, 64<<20)
	return c
}

// Validate reports the first setting, or pair of settings, that cannot work.
func (c Config) Validate() error {
	c = c.withDefaults()
	switch {
	case c.Group == 0:
		return errors.New("raft: Config.Group is 0")
	case c.ID == 0:
		return errors.New("raft: Config.ID is 0")
	case c.Store.IsZero():
		return errors.New("raft: Config.Store is zero: format the store first")
	case c.ElectionTimeoutMin <= 0 || c.ElectionTimeoutMax <= c.ElectionTimeoutMin:
		return fmt.Errorf("raft: ElectionTimeoutMax (%v) must be longer than ElectionTimeoutMin (%v)", c.ElectionTimeoutMax, c.ElectionTimeoutMin)
	case c.HeartbeatInterval <= 0 || c.HeartbeatInterval*3 > c.ElectionTimeoutMin:
		return fmt.Errorf("raft: HeartbeatInterval (%v) must be at most a third of ElectionTimeoutMin (%v)", c.HeartbeatInterval, c.ElectionTimeoutMin)
	case c.ClockDriftPPM > clockDriftPPMMax:
		return fmt.Errorf("raft: ClockDriftPPM (%d) must be at most %d", c.ClockDriftPPM, clockDriftPPMMax)
	case c.MessageBytesMax <= 0 || c.MessageBytesMax > c.InflightBytesMax:
		return fmt.Errorf("raft: MessageBytesMax (%d) must be at most InflightBytesMax (%d)", c.MessageBytesMax, c.InflightBytesMax)
	case c.InflightBytesMax > c.UncommittedBytesMax:
		return fmt.Errorf("raft: InflightBytesMax (%d) must be at most UncommittedBytesMax (%d)", c.InflightBytesMax, c.UncommittedBytesMax)
	case c.InflightMessagesMax <= 0:
		return fmt.Errorf("raft: InflightMessagesMax (%d) must be positive", c.InflightMessagesMax)
	}
	if len(c.Founders) > 0 {
		if err := (Membership{Voters: c.Founders}).Validate(); err != nil {
			return fmt.Errorf("raft: Config.Founders: %w", err)
		}
	}
	return nil
}

// clockDriftPPMMax is the largest accepted ClockDriftPPM: one clock runs 10% faster than another.
const clockDriftPPMMax = 100_000

// The methods of Node return these errors.
var (
	// ErrNotLeader: only a leader can do that. Actions.Leader names the leader, if it is known.
	ErrNotLeader = errors.New("raft: not the leader")
	// ErrUncommittedFull: the leader holds UncommittedBytesMax of entries that no quorum has confirmed yet.
	ErrUncommittedFull = errors.New("raft: too many uncommitted bytes")
	// ErrFault: an invariant was broken; the Node does nothing any more (Actions.Fault).
	ErrFault = errors.New("raft: invariant broken")
)
