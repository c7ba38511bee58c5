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

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/raft"
)

// Config is the contents of a cluster's configuration file. Create one with Load, Parse, Generate or Default. Config is
// not synchronized: do not modify it once other goroutines are using it. [Keys] describes the settings.
type Config struct {
	// Cluster is the cluster's random id. Servers reject connections from servers with a different cluster id.
	Cluster raft.ClusterID
	// Insecure allows servers to accept connections from other machines without TLS. Anyone who can reach a server can
	// then read and write all data, even if the server has a secret.
	Insecure bool
	// SecretFile is the path of a file with the line from `oarlock secret`. If it is empty, the environment supplies the secret.
	SecretFile string `json:",omitempty" msgpack:",omitempty"`
	// ShardsFollowVoters keeps the majority of each shard in the zone that has the majority of the voters, if there are exactly
	// two zones.
	ShardsFollowVoters bool `json:",omitempty" msgpack:",omitempty"`
	// TableStorage is where a Go model keeps the rows of its tables: "memory" or "disk". Empty means "memory".
	TableStorage string `json:",omitempty" msgpack:",omitempty"`
	// TableHistoryBytes limits the recent changes that a server keeps for watches. 0 means the default.
	TableHistoryBytes int `json:",omitempty" msgpack:",omitempty"`
	// Members are the servers, in the order in which the file lists them.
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
	Checks    Checks
	Archive   Archive
	KV        KV
	Pod       Pod

	path string // The path of the file; empty if the Config did not come from one.
	// origin is the working directory to which a relative path of the file refers.
	origin workdir.Dir
	lines  map[string]int // The line on which each key is set; 0 if it was set with Set.
	// copied has the values that `oarlock join` has copied. Encode marks a setting only while it has that value.
	copied map[string]string
	// keepsLevel is server.GroupOptions.InternalKeepsLevel.
	keepsLevel bool
	// isOnVolume is true for the file that a pod writes for itself.
	isOnVolume bool

	pod      podState
	profiles map[raft.ServerID]Profile // The members' names and tags. Neither the map nor the tags are modified in place.

	secret *secret.Secret // see UseSecret
	// name is the value of cluster.id, unless that is an id.
	name string

	database dblog.Opener // Opens the log's database. If nil, log.kind selects the log.
	network  Network      // The network to use instead of TCP, or nil.
}

// Member is one server of the cluster.
type Member struct {
	// ID identifies the server and must be at least 1. Never reuse it for a different server.
	ID raft.ServerID
	// Address is the host and port at which the other servers reach this one.
	Address string
	// Listen is the address that the server listens on, if it differs from Address.
	Listen string
	// ClientAddress is the host and port at which clients reach this server. If it is empty, clients use Address. With
	// TLS, clients can connect only if ClientAddress is set; it may be equal to Address.
	ClientAddress string
	// Data is the data directory. A relative path is resolved against the directory of the configuration file.
	Data string
	// Founder is true for the initial members of the cluster, and false for a server that was added later.
	Founder bool
	// Priority sets the preferred leader: leadership moves to a voter with a higher priority once that voter has caught
	// up.
	Priority uint8
	// Spare makes the server join as a learner, and lets it take the vote of a dead server. See Timing.ReplaceAfter.
	Spare bool `json:",omitempty" msgpack:",omitempty"`
}

// Timing holds a server's timeouts and intervals. It corresponds to the [timing] table.
type Timing struct {
	// ElectionTimeoutMin and ElectionTimeoutMax bound the random election timeout: how long a server waits for a leader
	// before it starts an election.
	ElectionTimeoutMin time.Duration
	ElectionTimeoutMax time.Duration
	// HeartbeatInterval is how often an idle leader sends heartbeats. It must be at most a third of ElectionTimeoutMin.
	HeartbeatInterval time.Duration
	// CloseTimeout limits how long Server.Close may take.
	CloseTimeout time.Duration
	// JoinTimeout is how long a new voter may be unreachable before the membership change is aborted.
	JoinTimeout time.Duration
	// ClockDriftPPM is the maximum difference, in parts per million, between the rates of any two servers' clocks. Zero
	// disables lease reads.
	ClockDriftPPM uint32
	// ReplaceAfter is how long a server may be silent before a spare takes its vote, and other servers take its shards. With
	// zero, no server is replaced.
	ReplaceAfter time.Duration `json:",omitempty" msgpack:",omitempty"`
	// EarlyElections is "on" or "off", or empty for the default of server.GroupOptions.EarlyElections.
	EarlyElections string `json:",omitempty" msgpack:",omitempty"`
	// NoQueryTrials sets server.GroupOptions.NoQueryTrials.
	NoQueryTrials bool `json:",omitempty" msgpack:",omitempty"`
}

// Log selects and tunes a server's log implementation. It corresponds to the [log] table.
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

// Snapshots controls when a server takes snapshots. It corresponds to the [snapshots] table.
type Snapshots struct {
	// ReplayTime triggers a snapshot when the state machine has spent this much time executing commands since the last
	// snapshot. With the default value, a state with tables may replay for as long as its restore takes.
	ReplayTime time.Duration
	// LogBytes triggers a snapshot when the server has applied this many bytes of log since the last snapshot. The
	// snapshot may be postponed until the server has applied KeepBytes.
	LogBytes int64
	// KeepBytes is how many bytes of log to keep even though the latest snapshot covers them. Lagging or restarting
	// followers can catch up from these entries.
	KeepBytes int64
}

// Checks controls the state checks. It corresponds to the [checks] table.
type Checks struct {
	// Interval is the time between two state checks while commands arrive. Zero turns the automatic checks off.
	Interval time.Duration
}

// Sizes limits memory use and message sizes. It corresponds to the [sizes] table.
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
	WaitersMax                int
	ClientConnectionsMax      int `json:",omitempty" msgpack:",omitempty"`
}

// TLS holds the paths of the PEM files that secure server and client connections. In each path, "{id}" is replaced by
// the member's id. Set all three paths or none.
type TLS struct {
	Certificate string
	Key         string
	Authorities string
}

// Enabled reports whether all three paths are set.
func (t TLS) Enabled() bool { return t.Certificate != "" && t.Key != "" && t.Authorities != "" }

// Default returns a Config with default settings, no cluster id and no members. To configure a new cluster, use
// Generate.
func Default() *Config {
	const kib, mib = 1 << 10, 1 << 20
	return &Config{
		TableHistoryBytes: 64 * mib,
		Timing: Timing{
			ElectionTimeoutMin: 300 * time.Millisecond, ElectionTimeoutMax: 600 * time.Millisecond,
			HeartbeatInterval: 60 * time.Millisecond, CloseTimeout: 10 * time.Second, JoinTimeout: 30 * time.Second,
		},
		Log:       Log{Kind: LogSegments, MemtableBytes: 64 * mib, CacheBytes: 8 * mib, OpenFilesMax: 256, SegmentBytes: 64 * mib},
		Logging:   Logging{Format: LogText},
		Snapshots: Snapshots{ReplayTime: time.Second, LogBytes: 256 * mib, KeepBytes: 1024 * mib},
		KV:        KV{Storage: KVMemory, CacheBytes: 64 * mib},
		Checks:    Checks{Interval: 4 * time.Second},
		Archive:   Archive{Retention: archive.DefaultRetention, FullInterval: archive.DefaultFullInterval, Interval: archive.DefaultInterval},
		Limits: raft.GroupLimits{
			SessionsMax: 10_000, SessionResultsMax: 256, SessionResultBytes: 32 * mib,
			SessionExpiryNanos: int64(time.Hour), ResultBytesMax: 2 * mib,
		},
		Sizes: Sizes{
			CommandBytesMax: 2 * mib, BlockBytesMax: 4 * mib, FrameBytesMax: 8 * mib,
			InflightBytesMax: 16 * mib, InflightMessagesMax: 256, TailBytesMax: 8 * mib, WaitersMax: 100_000,
			ClientConnectionsMax: 4096,
			InboxBytesMax:        64 * mib, InboxServerBytesMax: 256 * mib,
			UncommittedBytesMax: 64 * mib, UncommittedServerBytesMax: 256 * mib,
			UnappliedBytesMax: 64 * mib, UnappliedServerBytesMax: 256 * mib,
		},
		lines: make(map[string]int),
	}
}

// Values for Log.Kind.
const (
	LogSegments = "segments" // the default: durable, stored in segment files
	LogPebble   = "pebble"   // durable, stored in a Pebble database
	LogMemory   = "memory"   // for experiments: loses everything when the process ends
)

// Load reads and validates a configuration file. The error matches fs.ErrNotExist if there is no such file.
func Load(path string) (*Config, error) {
	content, err := readFile(path)
	if err != nil {
		return nil, err
	}
	return Parse(path, content)
}

// Parse parses and validates the contents of a configuration file. It does not open the file. The path argument only
// names the file in error messages and provides the base directory for relative paths.
func Parse(path string, content []byte) (*Config, error) {
	c := Default()
	c.setPath(path)
	err := c.read(content)
	if err == nil {
		err = c.loadPod()
	}
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		return nil, shorten(path, err)
	}
	return c, nil
}

// Clone returns an independent copy.
func (c *Config) Clone() *Config {
	clone := *c
	clone.Members = slices.Clone(c.Members)
	clone.Rights = c.Rights.clone()
	clone.lines = maps.Clone(c.lines)
	clone.copied = maps.Clone(c.copied)
	return &clone
}

// Path returns the path of the configuration file; it is empty for a Config that did not come from a file.
func (c *Config) Path() string { return c.path }

// Member returns the member with the given id. If there is none, the error lists the existing ids. With [Pod], the
// id 0 selects the server of this pod.
func (c *Config) Member(id raft.ServerID) (Member, error) {
	id = cmp.Or(id, c.pod.id)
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
func (c *Config) DataDir(m Member) string { return c.resolvePath(m.Data) }

// TLSFor returns the paths of the member's TLS files.
func (c *Config) TLSFor(m Member) TLS {
	name := func(pattern string) string {
		if pattern == "" {
			return ""
		}
		return c.resolvePath(strings.ReplaceAll(pattern, "{id}", strconv.FormatUint(uint64(m.ID), 10)))
	}
	return TLS{Certificate: name(c.TLS.Certificate), Key: name(c.TLS.Key), Authorities: name(c.TLS.Authorities)}
}

// Founders returns the initial members of the cluster, sorted by id, for use in server.GroupOptions. The result is
// empty if the member m is not one of them, that is, if it was added after bootstrap.
func (c *Config) Founders(m Member) []raft.Member {
	if !m.Founder {
		return nil
	}
	var initial []raft.Member
	for _, other := range c.Members {
		if other.Founder {
			initial = append(initial, raft.Member{ID: other.ID, Address: other.Address})
		}
	}
	slices.SortFunc(initial, func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
	return initial
}

func (c *Config) resolvePath(name string) string {
	if filepath.IsAbs(name) || c.path == "" {
		return filepath.Clean(name)
	}
	return c.fromOrigin(filepath.Join(filepath.Dir(c.path), name))
}

func (c *Config) setPath(path string) {
	c.path, c.origin = path, ""
	if path != "" && !filepath.IsAbs(path) {
		c.origin = workdir.Current()
		workdir.Pin(path)
	}
}

// fromOrigin makes a path absolute if the program has changed its working directory since it named the file.
func (c *Config) fromOrigin(path string) string {
	if c.origin == "" || c.origin == workdir.Current() {
		return path
	}
	if workdir.Locate(c.origin.Resolve(c.path)) == c.path {
		return path // It is the same directory under a new name.
	}
	original := c.origin.Resolve(path)
	if !exists(original) && exists(path) {
		return path // Up to 0.4.0, such a program kept its files in the new working directory.
	}
	return original
}

// unusedDataDir returns what the member's data directory would be in the current working directory, if that exists and is
// not the one in use.
func (c *Config) unusedDataDir(m Member) string {
	if c.origin == "" || filepath.IsAbs(m.Data) {
		return ""
	}
	path := filepath.Join(filepath.Dir(c.path), m.Data)
	here, hereErr := os.Stat(path)
	used, usedErr := os.Stat(c.DataDir(m))
	if hereErr != nil || usedErr != nil || os.SameFile(here, used) {
		return ""
	}
	return workdir.Absolute(path)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
