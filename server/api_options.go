package server

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// Options holds the components and settings of a Server. A zero field takes its default.
type Options struct {
	// Log, Snapshots and Transport are required. If Open succeeds, the server takes ownership of all three.
	// Server.Close closes the log and the transport.
	Log       persistentlog.PersistentLog
	Snapshots persistentlog.Snapshots
	Transport transport.Transport

	// Addresses maps server ids to locally configured peer addresses. The server tries these in addition to the
	// addresses stored in the membership, so servers can find each other even if all of their addresses have changed.
	// The map may be nil.
	Addresses map[raft.ServerID]string

	// Profile is the name, the tags and the mark that this server announces to the others. See Server.Profiles.
	Profile Profile
	// ReplaceAfter is how long a server may be silent before it counts as dead. A learner whose Profile has MarkSpare then
	// takes its vote, and other servers take its shards; see docs/operate/members.md#replace-dead-servers-automatically. Set the same value on all servers. With the
	// default of 0, no server is replaced.
	ReplaceAfter time.Duration
	// ShardsFollowVoters keeps the majority of each shard in the zone that has the majority of the default group's voters, if
	// there are exactly two zones. It takes effect once a majority of those voters have it. See docs/operate/members.md#two-sites.
	ShardsFollowVoters bool

	// Witness makes this server store the log and the snapshots of the default group, and execute nothing. It votes like any
	// member, serves no reads, and leads only to pass on what another voter lacks. GroupOptions.StateMachine is ignored and
	// may be nil. The cluster must have no other group. The initial member with the
	// lowest id cannot be a witness. Opening the same store without this option makes the server a full member.
	Witness bool

	// Group is the group to open at startup. If Group.ID is 0, no group is opened. Use OpenGroup to add more groups.
	Group GroupOptions
	// AdmitGroup, if not nil, is called before each group is opened. If it returns an error, Open or OpenGroup fails
	// with that error.
	AdmitGroup func(raft.GroupID) error

	// Logger receives the server's log messages; nil disables logging. Logging never blocks the server. If the logger
	// is too slow or fails, messages are dropped, and the number dropped is logged later (see Status.LogLinesLost).
	Logger *slog.Logger
	// TraceLogger receives the debug lines of package raft. If it is nil, they go to Logger.
	TraceLogger *slog.Logger
	// Subscription, if not nil, receives all events, including those emitted during Open. Create it with
	// NewSubscription.
	Subscription *Subscription
	relay        *eventRelay // see eventRelay.Follow
	// Answering, if not nil, is called twice for each batch of commands or queries: Answering(group, true) before the
	// batch is executed, and Answering(group, false) after the batch's calls have completed. It runs on the goroutine
	// that executes the batch. Use it to collect a batch's results and forward them together. Some calls, such as
	// rejected requests and a model's queries that run beside commands, complete outside any batch.
	Answering func(group raft.GroupID, begins bool)
	// SharedSettings has the settings that should be the same on all servers, by their keys in package config. The server
	// compares them with those that the default group's leader has too. A difference is a problem if the key begins with
	// "rights.", and otherwise a note in the Status. Clients with RightAdmin can read all values.
	SharedSettings map[string]string
	// Clock, if not nil, replaces the system's monotonic clock. It is intended for tests.
	Clock Clock
	// WallClock, if not nil, replaces time.Now as the source of the timestamps for point-in-time restores. It is intended
	// for tests. If only Clock is set, the server writes no wall times into its log.
	WallClock func() time.Time
	// Seed determines the random election timeouts. If Seed is 0, a random seed is used.
	Seed  uint64
	runID uint64 // chosen by Open; distinguishes process runs that use the same Seed

	processBuild func() (uint64, error) // set by Open; returns the hash of the program's code

	// CommandBytesMax is the maximum size of a command or query. Default: 2 MiB.
	CommandBytesMax int
	// BlockBytesMax is the maximum size of a block, which is a batch of log entries stored and sent together. A block
	// exceeds 256 KiB only if it consists of a single large command. Default: 4 MiB.
	BlockBytesMax int
	// FrameBytesMax is the maximum size of a message between servers. It must be large enough to hold a block of
	// BlockBytesMax. Default: 8 MiB.
	FrameBytesMax int

	// InflightBytesMax limits the total size of unacknowledged log entries per follower. Default: 16 MiB.
	InflightBytesMax int
	// InflightMessagesMax limits the number of unacknowledged messages per follower. Default: 256.
	InflightMessagesMax int
	// TailBytesMax limits the in-memory cache of recent log entries, which all groups share. Default: 8 MiB.
	TailBytesMax int

	// The following fields limit the size of three queues. In each pair, the first field is the limit per group
	// (default: 64 MiB), and the second is the limit across all groups (default: 256 MiB).
	InboxBytesMax             int // requests and messages received but not yet processed
	InboxServerBytesMax       int
	UncommittedBytesMax       int // entries appended by this server as leader but not yet committed
	UncommittedServerBytesMax int
	UnappliedBytesMax         int // commands and queries that wait for the state machine
	UnappliedServerBytesMax   int

	// WaitersMax limits the number of queries that wait for a change, across all groups. Each query counts as one, plus one
	// per KiB of its size, plus one per 8 topics. Default: 100,000.
	WaitersMax int

	// TableHistoryBytes limits the recent changes that the server keeps for watches, across all tables and groups. A reader
	// that is further behind must list its rows again. Default: 64 MiB.
	TableHistoryBytes int

	// Clients limits the resources that clients can use.
	Clients ClientOptions

	// SlowApplyMin is the threshold for EventSlowApply, which is emitted when the state machine takes at least this
	// long to execute a batch of entries. Default: 250 ms.
	SlowApplyMin time.Duration

	// Workers is the number of goroutines that run replicas. Default: GOMAXPROCS.
	Workers int
	// CloseTimeout is how long Close waits for the server to shut down. Default: 10 s.
	CloseTimeout time.Duration
}

// GroupOptions are the settings of one group on this server. A zero field takes its default.
type GroupOptions struct {
	// ID identifies the group. Use raft.DefaultGroup if the application has only one.
	ID raft.GroupID
	// StateMachine is the application state machine to replicate. Once the group is open, only the server may call its
	// methods.
	StateMachine statemachine.StateMachine
	// Founders lists the initial voters of a new group. Set ID and Address for each, and leave Store zero. Every
	// initial voter must use the same list. The list is ignored after bootstrap. Leave it empty on a server that joins
	// an existing group, and on an initial voter whose disk was replaced: a server with this list waits to bootstrap
	// the group, and refuses to be added to it. Config.GroupOptions in package config omits the list on such servers.
	Founders []raft.Member
	// Limits sets the session and result limits. A new group takes those of the initial voter with the lowest id. By
	// default, it allows 10,000 sessions and results of up to 2 MiB. Each session caches up to 256 results totalling 32 MiB,
	// and expires after 1 h without use. In an existing group, a limit rises once all full members set a higher value, unless
	// upgrades are held. It never falls, and a zero field keeps the group's value.
	Limits raft.GroupLimits
	// InternalKeepsLevel is for oarlock's own tests of lower levels: the group rises only on request. To keep the level of
	// your group, use UpgradeHold.
	InternalKeepsLevel bool

	// ElectionTimeoutMin is the lower bound of the randomized election timeout. Default: 300 ms.
	ElectionTimeoutMin time.Duration
	// ElectionTimeoutMax is the upper bound of the election timeout. Default: twice ElectionTimeoutMin (600 ms).
	ElectionTimeoutMax time.Duration
	// HeartbeatInterval is the time between the leader's heartbeats. Default: a fifth of ElectionTimeoutMin (60 ms).
	HeartbeatInterval time.Duration
	// EarlyElections lets followers elect a leader at once if the transport reports that the leader's process has ended.
	// Default: true, unless ElectionTimeoutMin is above its default. Set the same value on all servers.
	EarlyElections *bool `json:",omitempty" msgpack:",omitempty"`
	// NoQueryTrials keeps a client's slow query on this server. By default, one other server runs it too, so that the
	// client can move on if the query hangs only here. Set the same value on all servers.
	NoQueryTrials bool `json:",omitempty" msgpack:",omitempty"`

	// Priority is this server's leadership priority; 0 is the lowest. A leader transfers leadership to a voter with a
	// higher priority once that voter has caught up. Priorities do not affect elections.
	Priority uint8
	// ClockDriftPPM is the maximum difference between the clock rates of any two servers, in parts per million. A value
	// of 0 disables lease reads. Set the same value on all servers.
	ClockDriftPPM uint32
	// JoinTimeout is how long a new voter may be unreachable before the membership change is aborted. Default: 30 s.
	JoinTimeout time.Duration

	// SnapshotReplayTime limits how long log replay takes after a restart. A snapshot is triggered once the state
	// machine has spent this much time executing commands since the last snapshot. To limit overhead, the interval
	// between such snapshots is at least ten times the duration of the last snapshot. The setting has no effect on a
	// statemachine.Durable. Default: 1 s. With that value, a state with tables may replay for as long as its restore takes.
	SnapshotReplayTime time.Duration
	// SnapshotLogBytes triggers a snapshot once the log has grown by this many bytes. The snapshot may be postponed
	// until the log has grown by SnapshotKeepBytes. Default: 256 MiB.
	SnapshotLogBytes int64
	// SnapshotKeepBytes is how much of the log before the latest snapshot is retained, so that lagging followers can
	// catch up without fetching a snapshot. Default: 1 GiB.
	//
	// On a server with several groups, SnapshotLogBytes plus SnapshotKeepBytes is also the budget for all logs together.
	// Above it, the groups with the largest logs take snapshots and compact. If groups have different values, the
	// largest ones count.
	SnapshotKeepBytes int64

	// CheckInterval is the time between two state checks while commands arrive. An idle group makes no checks. A
	// negative value turns the automatic checks off on this server; Server.Check then still compares state hashes.
	// Default: 4 s.
	CheckInterval time.Duration

	loadedSlot //nolint:unused // Package apply calls its unexported method.
}

type loadedSlot = apply.LoadedSlot //nolint:unused // Only that field has it.

// Clock is the server's time source. Now must never decrease. NewTimer returns a channel that receives one value after
// d has elapsed, unless stop is called first.
type Clock interface {
	Now() time.Duration
	NewTimer(d time.Duration) (c <-chan time.Time, stop func() bool)
}

type systemClock struct{ start time.Time }

func (c systemClock) Now() time.Duration { return time.Since(c.start) }

func (c systemClock) NewTimer(d time.Duration) (<-chan time.Time, func() bool) {
	t := time.NewTimer(d)
	return t.C, t.Stop
}

func (o Options) withDefaults() Options {
	o.CommandBytesMax = o.replicaConfig().CommandBytesMax
	o.CloseTimeout = cmp.Or(o.CloseTimeout, 10*time.Second)
	o.SlowApplyMin = cmp.Or(o.SlowApplyMin, 250*time.Millisecond)
	if o.Witness {
		o.Profile.Mark = cmp.Or(o.Profile.Mark, MarkWitness)
	}
	return o
}

// Validate returns an error for the first missing component, invalid setting or pair of conflicting settings.
func (o Options) Validate() error {
	c := o.replicaConfig()
	if err := c.Validate(); err != nil {
		return err
	}
	o = o.withDefaults()
	if c.InflightMessagesMax < 1 || c.TailBytesMax < 0 || o.Workers < 0 || o.CloseTimeout < 0 {
		return fmt.Errorf("server: InflightMessagesMax (%d) must be positive; TailBytesMax (%d), Workers (%d) and CloseTimeout (%v) must not be negative",
			c.InflightMessagesMax, c.TailBytesMax, o.Workers, o.CloseTimeout)
	}
	if err := o.Profile.Validate(); err != nil {
		return fmt.Errorf("server: Options.Profile: %w", err)
	}
	if o.ReplaceAfter < 0 {
		return fmt.Errorf("server: ReplaceAfter (%v) must not be negative", o.ReplaceAfter)
	}
	if o.Witness != (o.Profile.Mark == MarkWitness) {
		return fmt.Errorf("server: Options.Profile has the mark %q, but Options.Witness is %t: a witness needs no mark, and cannot be a spare",
			o.Profile.Mark, o.Witness)
	}
	if c.WaitersMax < 0 {
		return fmt.Errorf("server: WaitersMax (%d) must not be negative", o.WaitersMax)
	}
	if c.TableHistoryBytes < 0 {
		return fmt.Errorf("server: TableHistoryBytes (%d) must not be negative", o.TableHistoryBytes)
	}
	if err := o.Clients.Validate(); err != nil {
		return err
	}
	if o.Group.ID != 0 {
		return o.Group.replicaOptions().Validate(o.Witness)
	}
	return nil
}

// Validate returns an error for the first invalid setting or pair of conflicting settings.
func (g GroupOptions) Validate() error { return g.replicaOptions().Validate(false) }

// replicaConfig returns the settings that replicas need, with their defaults.
func (o Options) replicaConfig() replica.Config {
	return replica.Config{
		Log:                       o.Log,
		Snapshots:                 o.Snapshots,
		Transport:                 o.Transport,
		Addresses:                 o.Addresses,
		Witness:                   o.Witness,
		Answering:                 o.Answering,
		Seed:                      o.Seed,
		RunID:                     o.runID,
		ProcessBuild:              o.processBuild,
		CommandBytesMax:           o.CommandBytesMax,
		BlockBytesMax:             o.BlockBytesMax,
		FrameBytesMax:             o.FrameBytesMax,
		InflightBytesMax:          o.InflightBytesMax,
		InflightMessagesMax:       o.InflightMessagesMax,
		TailBytesMax:              o.TailBytesMax,
		InboxBytesMax:             o.InboxBytesMax,
		InboxServerBytesMax:       o.InboxServerBytesMax,
		UncommittedBytesMax:       o.UncommittedBytesMax,
		UncommittedServerBytesMax: o.UncommittedServerBytesMax,
		UnappliedBytesMax:         o.UnappliedBytesMax,
		UnappliedServerBytesMax:   o.UnappliedServerBytesMax,
		WaitersMax:                o.WaitersMax,
		TableHistoryBytes:         o.TableHistoryBytes,
	}.WithDefaults()
}

// replicaOptions returns the same settings in the type of package replica.
func (g GroupOptions) replicaOptions() replica.GroupOptions {
	return replica.GroupOptions{
		ID:                 g.ID,
		StateMachine:       g.StateMachine,
		Founders:           g.Founders,
		Limits:             g.Limits,
		InternalKeepsLevel: g.InternalKeepsLevel,
		ElectionTimeoutMin: g.ElectionTimeoutMin,
		ElectionTimeoutMax: g.ElectionTimeoutMax,
		HeartbeatInterval:  g.HeartbeatInterval,
		EarlyElections:     g.EarlyElections,
		NoQueryTrials:      g.NoQueryTrials,
		Priority:           g.Priority,
		ClockDriftPPM:      g.ClockDriftPPM,
		JoinTimeout:        g.JoinTimeout,
		SnapshotReplayTime: g.SnapshotReplayTime,
		SnapshotLogBytes:   g.SnapshotLogBytes,
		SnapshotKeepBytes:  g.SnapshotKeepBytes,
		CheckInterval:      g.CheckInterval,
		Loaded:             apply.LoadedOf(&g),
	}
}
