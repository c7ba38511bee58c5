package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/raft"
)

// Config is the configuration of a cluster, as in its file. Make one with Load, Parse, Generate or Default. It has no
// locks: do not change it after other goroutines have started to use it. [Keys] describes the settings.
type Config struct {
	// Cluster is the cluster's random id. Servers with different ids refuse each other.
	Cluster raft.ClusterID
	// Insecure allows servers to accept connections from other machines without TLS. Everybody who reaches a server can
	// then read and write everything.
	Insecure bool
	// Members are the servers, in the order of the file.
	Members []Member

	Timing    Timing
	Log       Log
	Snapshots Snapshots
	Metrics   Metrics
	Logging   Logging
	Limits    raft.GroupLimits
	Sizes     Sizes
	TLS       TLS
	Rights    Rights

	path  string         // the file that this came from, or empty
	lines map[string]int // where each key was set in it; 0: by Set

	database   dblog.Opener // nil: log.kind decides
	ownNetwork Network      // nil: TCP
}

// Member is one server of the cluster.
type Member struct {
	// ID is the server's number, from 1. Never give it to another server.
	ID raft.ServerID
	// Address is the host and port at which the other servers reach this one.
	Address string
	// Listen is the address that the server listens on, if it differs from Address.
	Listen string
	// ClientAddress is a separate address for clients. Without it, clients use Address. With TLS, clients cannot connect
	// without it.
	ClientAddress string
	// Data is the data directory. A relative path is resolved against the folder of the configuration file.
	Data string
	// Founder is true for the initial members of the cluster, and false for a server that was added later.
	Founder bool
	// Priority sets the preferred leader: leadership moves to a voter with a higher priority once that voter has caught
	// up.
	Priority uint8
}

// Timing has the timeouts and intervals of a server: the keys of [timing].
type Timing struct {
	// ElectionTimeoutMin and ElectionTimeoutMax bound the random election timeout: how long a server waits for a leader
	// before it starts an election.
	ElectionTimeoutMin time.Duration
	ElectionTimeoutMax time.Duration
	// HeartbeatInterval is how often an idle leader sends heartbeats: at most a third of ElectionTimeoutMin.
	HeartbeatInterval time.Duration
	// CloseTimeout is the longest time that Server.Close takes.
	CloseTimeout time.Duration
	// JoinTimeout is how long a new voter may be unreachable before the membership change is aborted.
	JoinTimeout time.Duration
	// ClockDriftPPM is the maximum difference, in millionths, between the rates of any two servers' clocks. 0 turns lease
	// reads off.
	ClockDriftPPM uint32
}

// Log selects the log of a server, and sizes it: the keys of [log].
type Log struct {
	// Kind is LogPebble, LogSegments or LogMemory.
	Kind          string
	MemtableBytes int
	CacheBytes    int
	OpenFilesMax  int
	SegmentBytes  int
	// Repair lets a server replace its own store if the store is damaged: see Config.Repair.
	Repair bool
}

// Snapshots says when a server takes snapshots: the keys of [snapshots].
type Snapshots struct {
	// ReplayTime triggers a snapshot when the state machine has spent this much time executing commands since the last
	// snapshot.
	ReplayTime time.Duration
	// LogBytes is how much log a server executes between two snapshots.
	LogBytes int64
	// KeepBytes is how much log before the newest snapshot is kept for followers that are behind or restart.
	KeepBytes int64
}

// Sizes limits what is in memory and in messages: the keys of [sizes].
type Sizes struct {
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
}

// TLS names the PEM files for TLS between servers and with clients. In each name, "{id}" stands for the member's id.
// Set all three or none.
type TLS struct {
	Certificate string
	Key         string
	Authorities string
}

// Enabled reports whether all three files are named.
func (t TLS) Enabled() bool { return t.Certificate != "" && t.Key != "" && t.Authorities != "" }

// Default returns a Config with all defaults, without a cluster id and without members. Generate is for a new cluster.
func Default() *Config {
	const kib, mib = 1 << 10, 1 << 20
	return &Config{
		Timing: Timing{
			ElectionTimeoutMin: 300 * time.Millisecond, ElectionTimeoutMax: 600 * time.Millisecond,
			HeartbeatInterval: 60 * time.Millisecond, CloseTimeout: 10 * time.Second, JoinTimeout: 30 * time.Second,
		},
		Log:       Log{Kind: LogSegments, MemtableBytes: 64 * mib, CacheBytes: 8 * mib, OpenFilesMax: 256, SegmentBytes: 64 * mib},
		Logging:   Logging{Format: LogText},
		Snapshots: Snapshots{ReplayTime: time.Second, LogBytes: 256 * mib, KeepBytes: 1024 * mib},
		Limits: raft.GroupLimits{
			SessionsMax: 10_000, SessionResultsMax: 256, SessionResultBytes: 32 * mib,
			SessionExpiryNanos: int64(time.Hour), ResultBytesMax: 2 * mib,
		},
		Sizes: Sizes{
			CommandBytesMax: 2 * mib, BlockBytesMax: 4 * mib, FrameBytesMax: 8 * mib,
			InflightBytesMax: 16 * mib, InflightMessagesMax: 256, TailBytesMax: 8 * mib,
			InboxBytesMax: 64 * mib, InboxServerBytesMax: 256 * mib,
			UncommittedBytesMax: 64 * mib, UncommittedServerBytesMax: 256 * mib,
			UnappliedBytesMax: 64 * mib, UnappliedServerBytesMax: 256 * mib,
		},
		lines: make(map[string]int),
	}
}

// The kinds of log.
const (
	LogSegments = "segments" // the default: durable, in files of its own
	LogPebble   = "pebble"   // durable, on Pebble
	LogMemory   = "memory"   // for experiments: loses everything when the process ends
)

// Load reads and validates a configuration file. The error matches fs.ErrNotExist if there is no such file.
func Load(path string) (*Config, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	return Parse(path, content)
}

// Parse reads and validates the content of a configuration file. Errors name path, and relative paths in the content
// are resolved against the folder of path. Nothing is read from path.
func Parse(path string, content []byte) (*Config, error) {
	c := Default()
	c.path = path
	if err := c.read(content); err != nil {
		return nil, err
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	return c, nil
}

// Clone returns an independent copy.
func (c *Config) Clone() *Config {
	clone := *c
	clone.Members = slices.Clone(c.Members)
	clone.Rights = Rights{Read: slices.Clone(c.Rights.Read), Write: slices.Clone(c.Rights.Write), Admin: slices.Clone(c.Rights.Admin)}
	clone.lines = maps.Clone(c.lines)
	return &clone
}

// Path returns the path of the configuration file; it is empty for a Config that did not come from a file.
func (c *Config) Path() string { return c.path }

// Member returns the member with the given id. If there is none, the error lists the existing ids.
func (c *Config) Member(id raft.ServerID) (Member, error) {
	known := make([]string, 0, len(c.Members))
	for _, m := range c.Members {
		if m.ID == id {
			return m, nil
		}
		known = append(known, strconv.FormatUint(uint64(m.ID), 10))
	}
	return Member{}, &Error{File: c.path, Key: "member", Text: fmt.Sprintf("there is no member %d; the members are: %s",
		id, strings.Join(known, ", "))}
}

// ClientAddresses returns each member's client address, for use as client.Options.Addresses.
func (c *Config) ClientAddresses() map[raft.ServerID]string {
	addresses := make(map[raft.ServerID]string, len(c.Members))
	for _, m := range c.Members {
		addresses[m.ID] = cmp.Or(m.ClientAddress, m.Address)
	}
	return addresses
}

// DataDir returns the path of the member's data directory.
func (c *Config) DataDir(m Member) string { return c.resolve(m.Data) }

// TLSFor returns the paths of the member's TLS files.
func (c *Config) TLSFor(m Member) TLS {
	name := func(pattern string) string {
		if pattern == "" {
			return ""
		}
		return c.resolve(strings.ReplaceAll(pattern, "{id}", strconv.FormatUint(uint64(m.ID), 10)))
	}
	return TLS{Certificate: name(c.TLS.Certificate), Key: name(c.TLS.Key), Authorities: name(c.TLS.Authorities)}
}

// Founders returns the initial members of the cluster, sorted by id, for use in server.GroupOptions. It returns none
// for a member that was added later.
func (c *Config) Founders(m Member) []raft.Member {
	if !m.Founder {
		return nil
	}
	var founders []raft.Member
	for _, other := range c.Members {
		if other.Founder {
			founders = append(founders, raft.Member{ID: other.ID, Address: other.Address})
		}
	}
	return sortedByID(founders)
}

func (c *Config) resolve(name string) string {
	if filepath.IsAbs(name) || c.path == "" {
		return filepath.Clean(name)
	}
	return filepath.Join(filepath.Dir(c.path), name)
}
