package replica

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// Config has those fields of server.Options that replicas need. They are described there.
type Config struct {
	Log                       persistentlog.PersistentLog
	Snapshots                 persistentlog.Snapshots
	Transport                 transport.Transport
	Addresses                 map[raft.ServerID]string
	Witness                   bool
	Answering                 func(group raft.GroupID, begins bool)
	Seed                      uint64
	RunID                     uint64                 // distinguishes process runs that use the same Seed
	ProcessBuild              func() (uint64, error) // returns the hash of the program's code; may be nil
	CommandBytesMax           int
	BlockBytesMax             int
	FrameBytesMax             int
	InflightBytesMax          int
	InflightMessagesMax       int
	TailBytesMax              int
	InboxBytesMax             int
	InboxServerBytesMax       int
	UncommittedBytesMax       int
	UncommittedServerBytesMax int
	UnappliedBytesMax         int
	UnappliedServerBytesMax   int
	WaitersMax                int
	TableHistoryBytes         int
}

// WithDefaults replaces each zero field by its default.
func (c Config) WithDefaults() Config {
	c.CommandBytesMax = cmp.Or(c.CommandBytesMax, 2<<20)
	c.BlockBytesMax = cmp.Or(c.BlockBytesMax, 4<<20)
	c.FrameBytesMax = cmp.Or(c.FrameBytesMax, 8<<20)
	c.InflightBytesMax = cmp.Or(c.InflightBytesMax, 16<<20)
	c.InflightMessagesMax = cmp.Or(c.InflightMessagesMax, 256)
	c.TailBytesMax = cmp.Or(c.TailBytesMax, 8<<20)
	for _, each := range []*int{&c.InboxBytesMax, &c.UncommittedBytesMax, &c.UnappliedBytesMax} {
		*each = cmp.Or(*each, 64<<20)
	}
	for _, all := range []*int{&c.InboxServerBytesMax, &c.UncommittedServerBytesMax, &c.UnappliedServerBytesMax} {
		*all = cmp.Or(*all, 256<<20)
	}
	c.WaitersMax = cmp.Or(c.WaitersMax, 100_000)
	c.TableHistoryBytes = cmp.Or(c.TableHistoryBytes, 64<<20)
	return c
}

// frameOverhead is the space in a frame for everything except the blocks of an append request.
const frameOverhead = 4 << 10

// entryOverhead is the maximum size that the session id, sequence number, floor and two length fields add to a command.
const entryOverhead = 48

// Validate returns an error for the first missing component or pair of conflicting sizes.
func (c Config) Validate() error {
	switch {
	case c.Log == nil:
		return errors.New("server: Options.Log is missing: set it to a log, such as one from seglog.Open")
	case c.Snapshots == nil:
		return errors.New("server: Options.Snapshots is missing: use persistentlog.OpenFiles")
	case c.Transport == nil:
		return errors.New("server: Options.Transport is missing")
	}
	c = c.WithDefaults()
	type pair struct {
		small string
		a     int
		large string
		b     int
	}
	for _, p := range []pair{
		{"CommandBytesMax with its header", c.CommandBytesMax + entryOverhead + raft.BlockHeaderSize, "BlockBytesMax", c.BlockBytesMax},
		{"BlockBytesMax with its header", c.BlockBytesMax + frameOverhead, "FrameBytesMax", c.FrameBytesMax},
		{"FrameBytesMax", c.FrameBytesMax, "InflightBytesMax", c.InflightBytesMax},
		{"InflightBytesMax", c.InflightBytesMax, "UncommittedBytesMax", c.UncommittedBytesMax},
		{"BlockBytesMax", c.BlockBytesMax, "InboxBytesMax", c.InboxBytesMax},
		{"BlockBytesMax", c.BlockBytesMax, "UnappliedBytesMax", c.UnappliedBytesMax},
		{"InboxBytesMax", c.InboxBytesMax, "InboxServerBytesMax", c.InboxServerBytesMax},
		{"UncommittedBytesMax", c.UncommittedBytesMax, "UncommittedServerBytesMax", c.UncommittedServerBytesMax},
		{"UnappliedBytesMax", c.UnappliedBytesMax, "UnappliedServerBytesMax", c.UnappliedServerBytesMax},
	} {
		if p.a < 0 || p.b < 0 {
			return fmt.Errorf("server: %s (%d) and %s (%d) must not be negative", p.small, p.a, p.large, p.b)
		}
		if p.a > p.b {
			return fmt.Errorf("server: %s (%d) must be at most %s (%d)", p.small, p.a, p.large, p.b)
		}
	}
	return nil
}

const electionTimeoutMinDefault = 300 * time.Millisecond

// GroupOptions has the fields of server.GroupOptions, which describes them.
type GroupOptions struct {
	ID                 raft.GroupID
	StateMachine       statemachine.StateMachine
	Founders           []raft.Member
	Limits             raft.GroupLimits
	InternalKeepsLevel bool

	ElectionTimeoutMin time.Duration
	ElectionTimeoutMax time.Duration
	HeartbeatInterval  time.Duration
	EarlyElections     *bool
	NoQueryTrials      bool

	Priority      uint8
	ClockDriftPPM uint32
	JoinTimeout   time.Duration

	SnapshotReplayTime time.Duration
	SnapshotLogBytes   int64
	SnapshotKeepBytes  int64

	CheckInterval time.Duration

	Loaded *apply.Loaded // see apply.LoadedOf; may be nil
}

// WithDefaults replaces each zero field by its default.
func (g GroupOptions) WithDefaults() GroupOptions {
	g.ElectionTimeoutMin = cmp.Or(g.ElectionTimeoutMin, electionTimeoutMinDefault)
	g.ElectionTimeoutMax = cmp.Or(g.ElectionTimeoutMax, 2*g.ElectionTimeoutMin)
	g.HeartbeatInterval = cmp.Or(g.HeartbeatInterval, g.ElectionTimeoutMin/5)
	g.SnapshotReplayTime = cmp.Or(g.SnapshotReplayTime, defaultSnapshotReplayTime)
	g.SnapshotLogBytes = cmp.Or(g.SnapshotLogBytes, 256<<20)
	g.SnapshotKeepBytes = cmp.Or(g.SnapshotKeepBytes, 1<<30)
	g.CheckInterval = cmp.Or(g.CheckInterval, 4*time.Second)
	return g
}

// Validate returns an error for the first invalid setting or pair of conflicting settings. A witness needs no state
// machine.
func (g GroupOptions) Validate(isWitness bool) error {
	if g.ID == 0 {
		return errors.New("server: GroupOptions.ID is 0; use raft.DefaultGroup")
	}
	if isWitness {
		g.StateMachine = nil
	} else if g.StateMachine == nil {
		return fmt.Errorf("server: group %d has no StateMachine", g.ID)
	}
	program := apply.ProgramOf(g.StateMachine)
	if err := program.Validate(); err != nil {
		return fmt.Errorf("server: group %d: %w", g.ID, err)
	}
	g = g.WithDefaults()
	switch {
	case g.ElectionTimeoutMin <= 0 || g.ElectionTimeoutMax <= g.ElectionTimeoutMin:
		return fmt.Errorf("server: group %d: ElectionTimeoutMax (%v) must be longer than ElectionTimeoutMin (%v)", g.ID, g.ElectionTimeoutMax, g.ElectionTimeoutMin)
	case g.HeartbeatInterval <= 0 || g.HeartbeatInterval*3 > g.ElectionTimeoutMin:
		return fmt.Errorf("server: group %d: HeartbeatInterval (%v) must be at most a third of ElectionTimeoutMin (%v)", g.ID, g.HeartbeatInterval, g.ElectionTimeoutMin)
	case g.JoinTimeout < 0:
		return fmt.Errorf("server: group %d: JoinTimeout (%v) must not be negative", g.ID, g.JoinTimeout)
	case g.SnapshotReplayTime < 0 || g.SnapshotLogBytes < 0 || g.SnapshotKeepBytes < 0:
		return fmt.Errorf("server: group %d: SnapshotReplayTime (%v), SnapshotLogBytes (%d) and SnapshotKeepBytes (%d) must not be negative",
			g.ID, g.SnapshotReplayTime, g.SnapshotLogBytes, g.SnapshotKeepBytes)
	case g.Limits.SessionExpiryNanos < 0 || g.Limits.ResultBytesMax > math.MaxInt32:
		return fmt.Errorf("server: group %d: SessionExpiryNanos (%d) must not be negative and ResultBytesMax (%d) must be below 2 GiB", g.ID, g.Limits.SessionExpiryNanos, g.Limits.ResultBytesMax)
	}
	return nil
}

// electsEarly applies the default of EarlyElections. Whoever has raised the election timeout wants a leader to outlast
// a short loss of its connections.
func (g *GroupOptions) electsEarly() bool {
	if g.EarlyElections != nil {
		return *g.EarlyElections
	}
	return g.ElectionTimeoutMin <= electionTimeoutMinDefault
}

// LogBytesPerSnapshot is the growth of the log that forces a snapshot.
func (g *GroupOptions) LogBytesPerSnapshot() int64 {
	return max(g.SnapshotLogBytes, g.SnapshotKeepBytes)
}
