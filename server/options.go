package server

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// Options are the parts and the settings of a Server. A zero field takes its default.
type Options struct {
	// Log, Snapshots and Transport are required. After Open has succeeded, they belong to the server, and Close closes the
	// log and the transport.
	Log       persistentlog.PersistentLog
	Snapshots persistentlog.Snapshots
	Transport transport.Transport

	// Addresses has the addresses of servers in the local configuration. The server tries them in addition to those in the
	// membership, so that servers find each other after all of them have moved. It may be nil.
	Addresses map[raft.ServerID]string

	// Group is a group that Open opens, if its ID is not 0. Others can be added with OpenGroup.
	Group GroupOptions

	// Logger receives log lines. The server never waits for it: if it is too slow or fails, lines are lost, and their
	// number is logged later (see Status.LogLinesLost). nil logs nothing.
	Logger *slog.Logger
	// TraceLogger receives the debug lines of package raft. If it is nil, they go to Logger.
	TraceLogger *slog.Logger
	// Subscription receives all events, beginning with the first one. Make it with NewSubscription. It may be nil.
	Subscription *Subscription
	// Answering is called before and after each step that executes and answers commands or queries, on the goroutine that
	// does so. Use it to pass on the answers of a step together. Some answers, such as refusals, come outside of a step.
	// It may be nil.
	Answering func(group raft.GroupID, begins bool)
	// Clock replaces the machine's monotonic clock, for tests. It may be nil.
	Clock Clock
	// Seed determines the random election timeouts. 0 uses a random seed.
	Seed uint64
	run  uint64 // drawn by Open: tells this run from earlier ones with the same Seed

	CommandBytesMax int // maximum size of a command and of a query. Default: 2 MiB
	BlockBytesMax   int // maximum size of a block of log entries. Default: 4 MiB. A block above 256 KiB has only one command
	FrameBytesMax   int // maximum size of a message between servers, which must have room for a block. Default: 8 MiB

	InflightBytesMax    int // bytes of unanswered log entries to one follower. Default: 16 MiB
	InflightMessagesMax int // unanswered messages to one follower. Default: 256
	TailBytesMax        int // bytes of recent log entries in memory, for all groups together. Default: 8 MiB

	// Each of these three queues has a limit for each group (64 MiB), and one for all groups together (256 MiB).
	InboxBytesMax             int // received, but not processed yet
	InboxServerBytesMax       int
	UncommittedBytesMax       int // appended by this server as leader, but not committed yet
	UncommittedServerBytesMax int
	UnappliedBytesMax         int // commands and queries that wait for the state machine
	UnappliedServerBytesMax   int

	// Clients limits the resources that clients can use.
	Clients ClientOptions

	// SlowApplyMin is how long a step of the state machine must take to cause an EventSlowApply. Default: 250 ms.
	SlowApplyMin time.Duration

	// Workers is the number of goroutines that run replicas. Default: GOMAXPROCS.
	Workers int
	// CloseTimeout is the time limit of Close. Default: 10 s.
	CloseTimeout time.Duration
}

// GroupOptions are the settings of one group on this server. A zero field takes its default.
type GroupOptions struct {
	// ID identifies the group. Use raft.DefaultGroup if the application has only one.
	ID raft.GroupID
	// StateMachine is the application. Only the server may call it from now on.
	StateMachine statemachine.StateMachine
	// Founders are the initial voters of a new group, with their addresses and without stores. Every initial voter must
	// use the same list. The list is ignored after the bootstrap. Leave it empty for a server that joins an existing
	// group.
	Founders []raft.Member
	// Limits are the limits of a new group. All servers use the limits set on the initial voter with the lowest id.
	// Zero fields have defaults: 10,000 sessions, 256 results and 32 MiB of results for each, an expiry after 1 h,
	// results of at most 2 MiB.
	Limits raft.GroupLimits

	ElectionTimeoutMin time.Duration // 300 ms
	ElectionTimeoutMax time.Duration // 600 ms
	HeartbeatInterval  time.Duration // 60 ms

	// Priority sets the preferred leader: leadership moves to a voter with a higher priority once that voter has caught
	// up. It does not affect elections. 0 is the lowest.
	Priority uint8
	// ClockDriftPPM is the maximum difference, in millionths, between the rates of any two servers' clocks. 0 turns lease
	// reads off. Set the same value on all servers.
	ClockDriftPPM uint32
	// JoinTimeout is how long a new voter may be unreachable before the membership change is aborted. Default: 30 s.
	JoinTimeout time.Duration

	// SnapshotReplayTime limits the time that a restart needs to execute the log again. A new snapshot is taken when
	// the state machine has spent this much time executing commands since the last snapshot. Default: 1 s. The time
	// between two snapshots is at least ten times as long as taking one snapshot. It has no effect if the state machine
	// is statemachine.Durable.
	SnapshotReplayTime time.Duration
	SnapshotLogBytes   int64 // a new snapshot is taken after this many bytes of log. Default: 256 MiB
	SnapshotKeepBytes  int64 // log that is kept from before the newest snapshot, for followers that are behind. Default: 1 GiB
}

// Clock is the server's time. Now never decreases. The channel of NewTimer receives one value after d, unless stop is
// called before.
type Clock interface {
	Now() time.Duration
	NewTimer(d time.Duration) (c <-chan time.Time, stop func() bool)
}

type machineClock struct{ start time.Time }

func (c machineClock) Now() time.Duration { return time.Since(c.start) }

func (c machineClock) NewTimer(d time.Duration) (<-chan time.Time, func() bool) {
	t := time.NewTimer(d)
	return t.C, t.Stop
}

func orDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

func (o Options) withDefaults() Options {
	orDefault(&o.CommandBytesMax, 2<<20)
	orDefault(&o.BlockBytesMax, 4<<20)
	orDefault(&o.FrameBytesMax, 8<<20)
	orDefault(&o.InflightBytesMax, 16<<20)
	orDefault(&o.InflightMessagesMax, 256)
	orDefault(&o.TailBytesMax, 8<<20)
	for _, each := range []*int{&o.InboxBytesMax, &o.UncommittedBytesMax, &o.UnappliedBytesMax} {
		orDefault(each, 64<<20)
	}
	for _, all := range []*int{&o.InboxServerBytesMax, &o.UncommittedServerBytesMax, &o.UnappliedServerBytesMax} {
		orDefault(all, 256<<20)
	}
	orDefault(&o.CloseTimeout, 10*time.Second)
	orDefault(&o.SlowApplyMin, 250*time.Millisecond)
	return o
}

// frameOverhead is room for what a frame carries beside the blocks of an append.
const frameOverhead = 4 << 10

// entryOverhead is the most that session, sequence, floor and the two lengths add to a command.
const entryOverhead = 48

// Validate returns an error that names the first missing part, or settings that contradict each other.
func (o Options) Validate() error {
	switch {
	case o.Log == nil:
		return errors.New("server: Options.Log is missing: use pebblelog.Open, for example")
	case o.Snapshots == nil:
		return errors.New("server: Options.Snapshots is missing: use persistentlog.OpenFiles")
	case o.Transport == nil:
		return errors.New("server: Options.Transport is missing")
	}
	o = o.withDefaults()
	type pair struct {
		small string
		a     int
		large string
		b     int
	}
	for _, p := range []pair{
		{"CommandBytesMax with its header", o.CommandBytesMax + entryOverhead + raft.BlockHeaderSize, "BlockBytesMax", o.BlockBytesMax},
		{"BlockBytesMax with its header", o.BlockBytesMax + frameOverhead, "FrameBytesMax", o.FrameBytesMax},
		{"FrameBytesMax", o.FrameBytesMax, "InflightBytesMax", o.InflightBytesMax},
		{"InflightBytesMax", o.InflightBytesMax, "UncommittedBytesMax", o.UncommittedBytesMax},
		{"BlockBytesMax", o.BlockBytesMax, "InboxBytesMax", o.InboxBytesMax},
		{"BlockBytesMax", o.BlockBytesMax, "UnappliedBytesMax", o.UnappliedBytesMax},
		{"InboxBytesMax", o.InboxBytesMax, "InboxServerBytesMax", o.InboxServerBytesMax},
		{"UncommittedBytesMax", o.UncommittedBytesMax, "UncommittedServerBytesMax", o.UncommittedServerBytesMax},
		{"UnappliedBytesMax", o.UnappliedBytesMax, "UnappliedServerBytesMax", o.UnappliedServerBytesMax},
	} {
		if p.a < 0 || p.b < 0 {
			return fmt.Errorf("server: %s (%d) and %s (%d) must not be negative", p.small, p.a, p.large, p.b)
		}
		if p.a > p.b {
			return fmt.Errorf("server: %s (%d) must be at most %s (%d)", p.small, p.a, p.large, p.b)
		}
	}
	if o.InflightMessagesMax < 1 || o.TailBytesMax < 0 || o.Workers < 0 || o.CloseTimeout < 0 {
		return fmt.Errorf("server: InflightMessagesMax (%d) must be positive; TailBytesMax (%d), Workers (%d) and CloseTimeout (%v) must not be negative",
			o.InflightMessagesMax, o.TailBytesMax, o.Workers, o.CloseTimeout)
	}
	if err := o.Clients.Validate(); err != nil {
		return err
	}
	if o.Group.ID != 0 {
		return o.Group.Validate()
	}
	return nil
}

func (g GroupOptions) withDefaults() GroupOptions {
	orDefault(&g.ElectionTimeoutMin, 300*time.Millisecond)
	orDefault(&g.ElectionTimeoutMax, 2*g.ElectionTimeoutMin)
	orDefault(&g.HeartbeatInterval, g.ElectionTimeoutMin/5)
	orDefault(&g.SnapshotReplayTime, time.Second)
	orDefault(&g.SnapshotLogBytes, 256<<20)
	orDefault(&g.SnapshotKeepBytes, 1<<30)
	// The state machine gets no more commands of one client at a time than results can fit in here (sessions.mustSettle).
	orDefault(&g.Limits.SessionResultBytes, 32<<20)
	g.Limits = limitsWithDefaults(g.Limits)
	return g
}

// limitsWithDefaults completes the limits that a group has had since its birth, so its figures never change.
func limitsWithDefaults(l raft.GroupLimits) raft.GroupLimits {
	orDefault(&l.SessionsMax, 10_000)
	orDefault(&l.SessionResultsMax, 256)
	orDefault(&l.SessionResultBytes, 1<<20)
	orDefault(&l.SessionExpiryNanos, int64(time.Hour))
	orDefault(&l.ResultBytesMax, 2<<20)
	return l
}

// Validate returns an error that names the first invalid setting, or two that contradict each other.
func (g GroupOptions) Validate() error {
	if g.ID == 0 {
		return errors.New("server: GroupOptions.ID is 0; use raft.DefaultGroup")
	}
	if g.StateMachine == nil {
		return fmt.Errorf("server: group %d has no StateMachine", g.ID)
	}
	g = g.withDefaults()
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
