package config

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/text/spelling"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

// Kind is the type of a setting's value.
type Kind string

// The types of values. In a file, a Count is a number, a Flag a boolean, a List an array of strings, and all others are
// strings. A Size may also be a number of bytes.
const (
	Text     Kind = "text"
	Size     Kind = "size"     // "64 MiB"
	Duration Kind = "duration" // "300ms"
	Count    Kind = "count"    // 256
	Flag     Kind = "flag"     // true or false
	List     Kind = "list"     // "one, two" for Set and Value; in a file, ["one", "two"]
)

// Key describes one setting.
type Key struct {
	Name    string // table and key, like "timing.heartbeat_interval" or "member.address"
	Kind    Kind
	Default string // in the format that Set accepts; empty if there is none
	Doc     string // what the setting means, in Markdown
}

// setting ties a key to the field that holds its value. Its field function returns a pointer to that field in a Config.
// Per-member keys use memberField instead.
type setting struct {
	name        string
	kind        Kind
	doc         string
	allowsZero  bool // Whether a number may be 0.
	hidden      bool // The key is only for oarlock's own tests.
	field       func(*Config) any
	memberField func(*Member) any
}

// settings lists all keys, in the order in which they are documented and written.
var settings = []setting{
	{name: "cluster.id", kind: Text, doc: "The cluster's name, or the random id that `oarlock init` generates. Servers with different cluster ids refuse to connect to each other.", field: func(c *Config) any { return &c.Cluster }},
	{name: "cluster.insecure", kind: Flag, doc: "Allows servers to accept connections from other machines without TLS. **Anyone who can connect to the port can then read and write all data,** even if the server has a secret.", field: func(c *Config) any { return &c.Insecure }},
	{name: secretFileKey, kind: Text, doc: "Path to a file with the line from `oarlock secret`, which gives [TLS without certificates](../operate/secrets.md). Without this key, a server reads `OARLOCK_SECRET` or `OARLOCK_SECRET_FILE`.", field: func(c *Config) any { return &c.SecretFile }},
	{name: "cluster.shards_follow_voters", kind: Flag, doc: "With exactly [two zones](../operate/members.md#two-sites), keeps the majority of each shard in the zone that has the majority of the voters. It takes effect once a majority of the voters run with it.", field: func(c *Config) any { return &c.ShardsFollowVoters }},

	{name: "timing.election_timeout_min", kind: Duration, doc: "Minimum time that a server waits without contact from a leader before it starts an election.", field: func(c *Config) any { return &c.Timing.ElectionTimeoutMin }},
	{name: "timing.election_timeout_max", kind: Duration, doc: "Maximum time that a server waits before it starts an election. Each server picks a random timeout between the minimum and the maximum. A leader steps down if a majority has not responded for this long.", field: func(c *Config) any { return &c.Timing.ElectionTimeoutMax }},
	{name: "timing.heartbeat_interval", kind: Duration, doc: "How often an idle leader sends heartbeats. At most a third of `election_timeout_min`.", field: func(c *Config) any { return &c.Timing.HeartbeatInterval }},
	{name: "timing.early_elections", kind: Text, doc: "`on` or `off`. If it is on, an election starts at once when the leader's machine refuses connections, as after a crash or a proxy's restart. By default, it is on unless `election_timeout_min` is above its default.", field: func(c *Config) any { return &c.Timing.EarlyElections }},
	{name: "timing.no_query_trials", kind: Flag, doc: "If `true`, a client's slow query occupies only one server. By default, a second server runs it too, so that the client can leave a server on which it hangs. Set it on all servers if you have [long queries](../build/reads.md#long-queries).", field: func(c *Config) any { return &c.Timing.NoQueryTrials }},
	{name: "timing.close_timeout", kind: Duration, doc: "Maximum time that a server may take to shut down. Raise it if a sync takes hundreds of milliseconds, or if a shard's `Snapshot` takes over a quarter of this time.", field: func(c *Config) any { return &c.Timing.CloseTimeout }},
	{name: "timing.join_timeout", kind: Duration, doc: "While adding a voter, the leader aborts the membership change if the new server is unreachable for this long.", field: func(c *Config) any { return &c.Timing.JoinTimeout }},
	{name: "timing.clock_drift_ppm", kind: Count, allowsZero: true, doc: "How much faster one server's monotonic clock may run than another's, in parts per million. [Lease reads](../build/reads.md) rely on this bound, and are disabled if it is 0. A value of 200 is typical for machines that are never suspended.", field: func(c *Config) any { return &c.Timing.ClockDriftPPM }},
	{name: "timing.replace_after", kind: Duration, allowsZero: true, doc: "How long a server may be silent before [a spare takes its vote, and other servers take its shards](../operate/members.md#replace-dead-servers-automatically). `\"0s\"` turns that off. Choose more than a reboot takes, such as `\"10m\"`.", field: func(c *Config) any { return &c.Timing.ReplaceAfter }},

	{name: "log.kind", kind: Text, doc: "How the Raft log is stored. `segments` uses plain files, and `pebble` a Pebble database. `memory` is for experiments and **loses all data when the process exits**. Without this key, a server opens whichever kind it finds, and a new directory gets the kind of the other members on this machine.", field: func(c *Config) any { return &c.Log.Kind }},
	{name: "log.memtable_bytes", kind: Size, doc: "For `pebble`: the size of a memtable. Two may exist at once.", field: func(c *Config) any { return &c.Log.MemtableBytes }},
	{name: "log.cache_bytes", kind: Size, doc: "For `pebble`: the size of the block cache.", field: func(c *Config) any { return &c.Log.CacheBytes }},
	{name: "log.open_files_max", kind: Count, doc: "For `pebble`: the maximum number of open table files.", field: func(c *Config) any { return &c.Log.OpenFilesMax }},
	{name: "log.segment_bytes", kind: Size, doc: "For `segments`: the size of a segment file. Log compaction deletes only whole segments.", field: func(c *Config) any { return &c.Log.SegmentBytes }},
	{name: "log.repair", kind: Flag, doc: "If `true`, a server [repairs its store](../failures/get-data-back.md#a-store-is-damaged) by itself when the store is damaged or has lost acknowledged data.", field: func(c *Config) any { return &c.Log.Repair }},

	{name: "snapshots.replay_time", kind: Duration, doc: "A server takes a snapshot once its state machine has spent this long executing entries, which limits the replay after a restart. But it spends at most a tenth of its time on snapshots. With the default value, a state with tables may replay for as long as its restore takes, if that is longer; any other value turns that off. This key has no effect on a state machine that manages its own storage.", field: func(c *Config) any { return &c.Snapshots.ReplayTime }},
	{name: "snapshots.log_bytes", kind: Size, doc: "A server also takes a snapshot once it has executed this many bytes of log entries since the last snapshot. As with `replay_time`, the server may postpone the snapshot, but only until these entries reach the size of `keep_bytes`. To shrink the log, lower `keep_bytes` too.", field: func(c *Config) any { return &c.Snapshots.LogBytes }},
	{name: "snapshots.keep_bytes", kind: Size, doc: "How much log a server keeps from before its newest snapshot. Followers that are further behind need a full snapshot. With several groups, this plus `log_bytes` also limits all logs together. A server that is low on disk space retains less.", field: func(c *Config) any { return &c.Snapshots.KeepBytes }},

	{name: "checks.interval", kind: Duration, allowsZero: true, doc: "Time between two state checks, which compare the replicas while commands arrive. The servers wait longer if hashing the state would take over 1% of the time. `\"0s\"` turns the automatic checks off; `oarlock verify` still works.", field: func(c *Config) any { return &c.Checks.Interval }},

	{name: "testing.keep_level", kind: Flag, hidden: true, field: func(c *Config) any { return &c.keepsLevel }},

	{name: "metrics.listen", kind: Text, doc: "Address for [metrics, health checks and the status page](../operate/monitoring.md). Specify either a port, which is then reachable only from this machine, or a full address such as `\"0.0.0.0:7190\"`. If empty, no port is opened. `{id}` is replaced with the member id.", field: func(c *Config) any { return &c.Metrics.Listen }},
	{name: "metrics.profiles", kind: Flag, doc: "Serves Go profiles at `/debug/pprof/` on the monitoring port.", field: func(c *Config) any { return &c.Metrics.Profiles }},

	{name: "logging.format", kind: Text, doc: "Format of the log output of `oarlock node`: `text`, or `json` for one JSON object per line.", field: func(c *Config) any { return &c.Logging.Format }},
	{name: "logging.levels", kind: Text, doc: "Log levels of `oarlock node`, in the same format as `OARLOCK_LOG`, for example `\"raft=debug,info\"`. At startup, `OARLOCK_LOG` overrides this key. On SIGHUP, `oarlock node` rereads this key and applies it, even if `OARLOCK_LOG` is set.", field: func(c *Config) any { return &c.Logging.Levels }},

	{name: "limits.sessions_max", kind: Count, doc: "Maximum number of open client sessions. A busy client has up to 16. When the limit is exceeded, the least recently used session is closed.", field: func(c *Config) any { return &c.Limits.SessionsMax }},
	{name: "limits.session_results_max", kind: Count, doc: "Maximum number of command results that a session retains, and thus of its commands in flight. Clients use at most 256.", field: func(c *Config) any { return &c.Limits.SessionResultsMax }},
	{name: "limits.session_result_bytes", kind: Size, doc: "Total size of a session's retained results at which the leader accepts no new commands of that session, until the client confirms that it has received earlier results. Commands that are already in the log can exceed it.", field: func(c *Config) any { return &c.Limits.SessionResultBytes }},
	{name: "limits.session_expiry", kind: Duration, doc: "How long a session may be idle before it expires. Measured in cluster time: a replicated clock that does not advance while there is no leader.", field: func(c *Config) any { return &c.Limits.SessionExpiryNanos }},
	{name: "limits.result_bytes_max", kind: Size, doc: "Maximum size of a command's result or a query's answer. A larger one is replaced with the error *too large*, but a command still takes effect. An atomic command is undone and refused instead. It must stay below `sizes.frame_bytes_max`.", field: func(c *Config) any { return &c.Limits.ResultBytesMax }},

	{name: "sizes.command_bytes_max", kind: Size, doc: "Maximum size of a command or query.", field: func(c *Config) any { return &c.Sizes.CommandBytesMax }},
	{name: "sizes.block_bytes_max", kind: Size, doc: "Maximum size of a block, a batch of log entries that are stored and sent together.", field: func(c *Config) any { return &c.Sizes.BlockBytesMax }},
	{name: "sizes.frame_bytes_max", kind: Size, doc: "Maximum size of a network frame sent between servers.", field: func(c *Config) any { return &c.Sizes.FrameBytesMax }},
	{name: "sizes.inflight_bytes_max", kind: Size, doc: "Maximum number of bytes sent to a follower but not yet acknowledged.", field: func(c *Config) any { return &c.Sizes.InflightBytesMax }},
	{name: "sizes.inflight_messages_max", kind: Count, doc: "Maximum number of messages sent to a follower but not yet acknowledged.", field: func(c *Config) any { return &c.Sizes.InflightMessagesMax }},
	{name: "sizes.tail_bytes_max", kind: Size, doc: "Maximum size of the recent log blocks cached in memory, across all groups on a server.", field: func(c *Config) any { return &c.Sizes.TailBytesMax }},
	{name: "sizes.inbox_bytes_max", kind: Size, doc: "Maximum total size of requests and messages waiting to be processed, per group.", field: func(c *Config) any { return &c.Sizes.InboxBytesMax }},
	{name: "sizes.inbox_server_bytes_max", kind: Size, doc: "Like `inbox_bytes_max`, across all groups on a server.", field: func(c *Config) any { return &c.Sizes.InboxServerBytesMax }},
	{name: "sizes.uncommitted_bytes_max", kind: Size, doc: "Maximum total size of entries that a leader has appended but not yet committed, per group.", field: func(c *Config) any { return &c.Sizes.UncommittedBytesMax }},
	{name: "sizes.uncommitted_server_bytes_max", kind: Size, doc: "Like `uncommitted_bytes_max`, across all groups on a server.", field: func(c *Config) any { return &c.Sizes.UncommittedServerBytesMax }},
	{name: "sizes.unapplied_bytes_max", kind: Size, doc: "Maximum total size of committed entries and queries waiting to be executed, per group.", field: func(c *Config) any { return &c.Sizes.UnappliedBytesMax }},
	{name: "sizes.unapplied_server_bytes_max", kind: Size, doc: "Like `unapplied_bytes_max`, across all groups on a server.", field: func(c *Config) any { return &c.Sizes.UnappliedServerBytesMax }},
	{name: "sizes.waiters_max", kind: Count, doc: "Maximum number of queries that wait for a change, across all groups on a server.", field: func(c *Config) any { return &c.Sizes.WaitersMax }},
	{name: "sizes.client_connections_max", kind: Count, allowsZero: true, doc: "Maximum number of client connections to a server. Each needs a file descriptor, so check `ulimit -n` too. 0 means the default.", field: func(c *Config) any { return &c.Sizes.ClientConnectionsMax }},

	{name: "kv.storage", kind: Text, doc: "Where `oarlock node` keeps keys and values: in `memory`, or on `disk` for [states that are larger than memory](../build/large-states.md#the-key-value-store-on-disk). The servers of a cluster may differ.", field: func(c *Config) any { return &c.KV.Storage }},
	{name: "kv.cache_bytes", kind: Size, doc: "For `disk`, and for [the store of C and C++](../c/guide.md#keep-the-state-on-disk): the size of the cache for the database's files. Each shard set has another.", field: func(c *Config) any { return &c.KV.CacheBytes }},
	{name: "tables.storage", kind: Text, doc: "Where a Go model keeps the rows of its tables: in `memory`, which is the default, or [on `disk`](../go/tables.md#keep-the-rows-on-disk). The servers of a cluster may differ.", field: func(c *Config) any { return &c.TableStorage }},
	{name: "tables.history_bytes", kind: Size, allowsZero: true, doc: "How much memory a server uses for the recent changes of [watched tables](../build/watches.md#limits), across all tables and shards. A reader that is further behind gets all its rows again. 0 means the default.", field: func(c *Config) any { return &c.TableHistoryBytes }},

	{name: "archive.directory", kind: Text, doc: "The directory in which the server keeps an [archive](../operate/backup.md#start-an-archive). If it is empty, the server does not archive. `{cluster}` is replaced with the cluster id. A relative path is resolved against the directory of the configuration file.", field: func(c *Config) any { return &c.Archive.Directory }},
	{name: "archive.retention", kind: Duration, doc: "How far back every state can be restored from the archive.", field: func(c *Config) any { return &c.Archive.Retention }},
	{name: "archive.full_interval", kind: Duration, doc: "Time between two full backups. A restore executes the entries of up to this period.", field: func(c *Config) any { return &c.Archive.FullInterval }},
	{name: "archive.interval", kind: Duration, doc: "Time between two writes of new entries. If the whole cluster is lost, the archive lacks the writes of about this period.", field: func(c *Config) any { return &c.Archive.Interval }},

	{name: "tls.certificate", kind: Text, doc: "Path to the server's certificate chain (PEM). `{id}` is replaced with the member id.", field: func(c *Config) any { return &c.TLS.Certificate }},
	{name: "tls.key", kind: Text, doc: "Path to the certificate's private key (PEM). `{id}` is replaced with the member id.", field: func(c *Config) any { return &c.TLS.Key }},
	{name: "tls.authorities", kind: Text, doc: "Path to the CA certificates used to verify servers and clients (PEM).", field: func(c *Config) any { return &c.TLS.Authorities }},

	{name: "rights.read", kind: List, doc: "Clients with read-only access. They can run queries, and read the status of servers and members.", field: func(c *Config) any { return &c.Rights.Read }},
	{name: "rights.write", kind: List, doc: "Clients with read and write access.", field: func(c *Config) any { return &c.Rights.Write }},
	{name: "rights.admin", kind: List, doc: "Clients with full access. Besides reading and writing, they can read the feed, change the membership, transfer leadership, take snapshots and backups, control upgrades, and verify and replace states.", field: func(c *Config) any { return &c.Rights.Admin }},
	{name: "rights.feed", kind: List, doc: "Clients that may read the [feed](../build/feed.md), which shows every command in the log. They also have read access, and may be in another list too. Here, `\"*\"` matches only the clients with read access. Administrators need not be listed.", field: func(c *Config) any { return &c.Rights.Feed }},

	{name: "pod.volume", kind: Text, doc: "The directory in which the pod keeps its store. `OARLOCK_VOLUME` overrides this key.", field: func(c *Config) any { return &c.Pod.Volume }},
	{name: "pod.address", kind: Text, doc: "The host and port that other servers use to connect to a pod. `{name}` is replaced with the pod's name, and `{id}` with its server id. `OARLOCK_ADDRESS` overrides this key.", field: func(c *Config) any { return &c.Pod.Address }},
	{name: "pod.listen", kind: Text, doc: "The local address to bind to. Its host also applies to `client_address`. `OARLOCK_LISTEN` overrides this key.", field: func(c *Config) any { return &c.Pod.Listen }},
	{name: "pod.client_address", kind: Text, doc: "The host and port that clients use to connect to a pod. It must contain `{name}` or `{id}`. Required with TLS.", field: func(c *Config) any { return &c.Pod.ClientAddress }},
	{name: "pod.join", kind: Text, doc: "A client address of any running server, such as a Service. A pod with an empty volume looks for the cluster there and at the first three pods. `OARLOCK_CLUSTER` overrides this key.", field: func(c *Config) any { return &c.Pod.Join }},
	{name: "pod.name", kind: Text, doc: "Like `member.name`. It must contain `{name}` or `{id}`."},
	{name: "pod.tags", kind: Text, doc: "Like `member.tags`. `{name}` and `{id}` are replaced in the values."},

	{name: "member.id", kind: Count, doc: "The server id, an integer of 1 or more. **Never reuse an id for a different server.**"},
	{name: "member.address", kind: Text, doc: "The host and port that other servers use to connect to this server.", memberField: func(m *Member) any { return &m.Address }},
	{name: "member.listen", kind: Text, doc: "The local address to bind to, if different from `address`; for example, `\"0.0.0.0:7101\"` in a container.", memberField: func(m *Member) any { return &m.Listen }},
	{name: "member.client_address", kind: Text, doc: "The host and port that clients use to connect to this server. If this key is not set, clients use `address`. With TLS, it is required unless the server starts from a list, and it may equal `address`.", memberField: func(m *Member) any { return &m.ClientAddress }},
	{name: "member.data", kind: Text, doc: "The data directory. A relative path is resolved against the directory of the configuration file.", memberField: func(m *Member) any { return &m.Data }},
	{name: "member.founder", kind: Flag, doc: "`true` for the initial members of the cluster, `false` for a server that was added later.", memberField: func(m *Member) any { return &m.Founder }},
	{name: "member.priority", kind: Count, allowsZero: true, doc: "Leadership priority, from 0 to 255. A leader transfers leadership to a voter with a higher priority once that voter has caught up. Priority does not affect elections.", memberField: func(m *Member) any { return &m.Priority }},
	{name: "member.spare", kind: Flag, doc: "`true` for a [spare](../operate/members.md#replace-dead-servers-automatically): a learner that takes the vote of a dead server. The key has no effect while the server votes. So set `founder = false` too, unless the server should begin as a voter.", memberField: func(m *Member) any { return &m.Spare }},
	{name: "member.name", kind: Text, doc: "A [name](../build/moving-in.md#names-and-tags) for the server, which all members and clients can read."},
	{name: "member.tags", kind: Text, doc: "A table of strings that all members and clients can read, such as `{ api = \"10.0.0.7:8080\" }`."},
}

var settingsByName = func() map[string]setting {
	byName := make(map[string]setting, len(settings))
	for _, s := range settings {
		byName[s.name] = s
	}
	return byName
}()

// Keys returns all settings, in the order of docs/reference/settings.md.
func Keys() []Key {
	keys := make([]Key, 0, len(settings))
	defaults := Default()
	for _, s := range settings {
		if s.hidden {
			continue
		}
		key := Key{Name: s.name, Kind: s.kind, Doc: s.doc}
		switch {
		case s.memberField != nil:
			key.Default = formatValue(s.kind, s.memberField(&Member{Founder: true}))
		case s.field != nil && s.name != "cluster.id":
			key.Default = formatValue(s.kind, s.field(defaults))
		}
		keys = append(keys, key)
	}
	return keys
}

func keyNames() []string {
	names := make([]string, 0, len(settings))
	for _, s := range settings {
		if !s.hidden {
			names = append(names, s.name)
		}
	}
	return names
}

// Set changes one setting, given as text: Set("timing.close_timeout", "5s"). The name of a per-member setting includes
// the member's id, as in "member.2.address"; Set adds the member if it does not exist. The error is an *Error. Call
// Validate after the last Set to detect settings that contradict each other.
func (c *Config) Set(key, value string) error {
	if text := c.set(key, value); text != "" {
		return &Error{Key: key, Text: text}
	}
	if c.lines == nil {
		c.lines = make(map[string]int)
	}
	c.lines[key] = 0 // the value does not come from the file, so it has no line number
	return nil
}

// set implements Set. It returns an error message, or "" on success.
func (c *Config) set(key, value string) (wrong string) {
	if key == manualFinalize {
		return refuseManualFinalize(value)
	}
	if k, ok := parseProfileKey(key); ok {
		return c.setProfile(k, value)
	}
	members := len(c.Members)
	s, target, wrong := c.findField(key, true)
	if wrong == "" {
		wrong = s.assign(target, value)
	}
	if wrong != "" {
		c.Members = c.Members[:members]
	} else if key == "cluster.id" && !strings.EqualFold(value, c.Cluster.String()) {
		c.name = value
	}
	return wrong
}

// Value returns the value of a setting, as text that Set accepts.
func (c *Config) Value(key string) (string, error) {
	if k, ok := parseProfileKey(key); ok {
		return c.profileValue(k)
	}
	s, target, wrong := c.findField(key, false)
	if wrong != "" {
		return "", &Error{Key: key, Text: wrong}
	}
	return formatValue(s.kind, target), nil
}

// findSetting returns the setting with a name, which has no member's id.
func findSetting(name string) (s setting, ok bool) {
	s, ok = settingsByName[name]
	return s, ok && (s.memberField != nil || !strings.HasPrefix(name, "member."))
}

// findField returns a key's setting and a pointer to the field that holds its value.
func (c *Config) findField(key string, add bool) (s setting, at any, wrong string) {
	rest, ofMember := strings.CutPrefix(key, "member.")
	if !ofMember {
		s, ok := findSetting(key)
		if !ok {
			return s, nil, "unknown key" + spelling.DidYouMean(key, keyNames())
		}
		return s, s.field(c), ""
	}
	number, name, _ := strings.Cut(rest, ".")
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil || id == 0 {
		return s, nil, "a member key must include the member's id, like \"member.1.address\""
	}
	s, ok := findSetting("member." + name)
	if !ok {
		return s, nil, "unknown key" + spelling.DidYouMean("member."+name, keyNames())
	}
	for i := range c.Members {
		if c.Members[i].ID == raft.ServerID(id) {
			return s, s.memberField(&c.Members[i]), ""
		}
	}
	if !add {
		return s, nil, fmt.Sprintf("there is no member %d", id)
	}
	c.Members = append(c.Members, Member{ID: raft.ServerID(id), Founder: true})
	return s, s.memberField(&c.Members[len(c.Members)-1]), ""
}

func formatValue(kind Kind, at any) string {
	var n int64
	switch p := at.(type) {
	case *string:
		return *p
	case *bool:
		return strconv.FormatBool(*p)
	case *raft.ClusterID:
		return p.String()
	case *[]string:
		return strings.Join(*p, ", ")
	case *time.Duration:
		n = int64(*p)
	case *int:
		n = int64(*p)
	case *int64:
		n = *p
	case *uint32:
		n = int64(*p)
	case *uint8:
		n = int64(*p)
	}
	switch kind {
	case Size:
		return units.FormatSize(n)
	case Duration:
		return units.FormatDuration(time.Duration(n))
	}
	return strconv.FormatInt(n, 10)
}

// assign parses value and stores it through the pointer at. It returns an error message, or "" on success.
func (s *setting) assign(at any, value string) (wrong string) {
	var n int64
	var err error
	switch s.kind {
	case Text, List:
		return assignText(at, value)
	case Flag:
		if value != "true" && value != "false" {
			return fmt.Sprintf("%q is neither true nor false", value)
		}
		if p, ok := at.(*bool); ok {
			*p = value == "true"
		}
		return ""
	case Size:
		n, err = units.ParseSize(value)
	case Duration:
		var d time.Duration
		d, err = units.ParseDuration(value)
		n = int64(d)
	case Count:
		if n, err = strconv.ParseInt(value, 10, 64); err != nil {
			return fmt.Sprintf("%q is not a whole number", value)
		}
	}
	if err != nil {
		return err.Error()
	}
	return s.assignNumber(at, n)
}

func assignText(at any, value string) string {
	switch p := at.(type) {
	case *string:
		*p = value
	case *[]string:
		*p = appendNames([]string{}, value) // Not nil: see Rights.isSet.
	case *raft.ClusterID:
		if _, err := raft.ParseClusterID(value); err != nil && resemblesID.MatchString(value) {
			return err.Error() + "; `oarlock init` generates a cluster id"
		}
		*p = node.ClusterNamed(value)
	}
	return ""
}

// resemblesID matches a mistyped cluster id or a placeholder, which must not count as the name of another cluster.
var resemblesID = regexp.MustCompile(`^[0-9-]*$|\s|[[:xdigit:]-]{16}`)

// appendNames appends the comma-separated names in text.
func appendNames(names []string, text string) []string {
	for _, one := range strings.Split(text, ",") {
		if one = strings.TrimSpace(one); one != "" {
			names = append(names, one)
		}
	}
	return names
}

func (s *setting) assignNumber(at any, n int64) string {
	least, most := int64(1), int64(math.MaxInt64)
	switch at.(type) {
	case *int:
		most = math.MaxInt
	case *uint32:
		most = math.MaxUint32
	case *uint8:
		most = math.MaxUint8
	}
	if s.allowsZero {
		least = 0
	}
	if n < least || n > most {
		return fmt.Sprintf("%s is out of range: use %s to %s", formatValue(s.kind, &n), formatValue(s.kind, &least), formatValue(s.kind, &most))
	}
	switch p := at.(type) {
	case *int:
		*p = int(n)
	case *int64:
		*p = n
	case *uint32:
		*p = uint32(n)
	case *uint8:
		*p = uint8(n)
	case *time.Duration:
		*p = time.Duration(n)
	}
	return ""
}
