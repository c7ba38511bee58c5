package config

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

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

// setting ties a key to its field. at returns a pointer to it; for members' keys it is memberAt that does.
type setting struct {
	name     string
	kind     Kind
	doc      string
	orZero   bool // a number that may be 0
	at       func(*Config) any
	memberAt func(*Member) any
}

// settings is the one table of all keys, in the order in which they are documented and written.
var settings = []setting{
	{name: "cluster.id", kind: Text, doc: "The cluster's random id, written by `oarlock init`. Servers with different ids refuse each other.", at: func(c *Config) any { return &c.Cluster }},
	{name: "cluster.insecure", kind: Flag, doc: "Allows servers to accept connections from other machines without TLS. **Everybody who reaches the port can then read and write everything.**", at: func(c *Config) any { return &c.Insecure }},

	{name: "timing.election_timeout_min", kind: Duration, doc: "The shortest time without a leader after which a server starts an election.", at: func(c *Config) any { return &c.Timing.ElectionTimeoutMin }},
	{name: "timing.election_timeout_max", kind: Duration, doc: "The longest such time. Each server picks a random time between the two. A leader steps down if no majority has answered it for this long.", at: func(c *Config) any { return &c.Timing.ElectionTimeoutMax }},
	{name: "timing.heartbeat_interval", kind: Duration, doc: "How often an idle leader sends heartbeats. At most a third of `election_timeout_min`.", at: func(c *Config) any { return &c.Timing.HeartbeatInterval }},
	{name: "timing.close_timeout", kind: Duration, doc: "How long a server may take to close. After that it gives up, and names what is stuck.", at: func(c *Config) any { return &c.Timing.CloseTimeout }},
	{name: "timing.join_timeout", kind: Duration, doc: "How long a new voter may be unreachable before the membership change is given up.", at: func(c *Config) any { return &c.Timing.JoinTimeout }},
	{name: "timing.clock_drift_ppm", kind: Count, orZero: true, doc: "0: lease reads are off. Otherwise the maximum difference, in millionths, between the rates of any two servers' monotonic clocks. 200 is usual for machines that are never suspended. Set the same value on all servers.", at: func(c *Config) any { return &c.Timing.ClockDriftPPM }},

	{name: "log.kind", kind: Text, doc: "`segments`: files with one write and one sync for each save. `pebble`: a Pebble database. `memory`: for experiments; **it loses everything when the process ends**. Without this key, an existing data directory keeps its kind, and a new one gets the kind of the other members' stores on this machine. With this key, a server refuses a directory of another kind.", at: func(c *Config) any { return &c.Log.Kind }},
	{name: "log.memtable_bytes", kind: Size, doc: "For `pebble`: how much the log collects in memory before it writes a table. There may be two such buffers at once.", at: func(c *Config) any { return &c.Log.MemtableBytes }},
	{name: "log.cache_bytes", kind: Size, doc: "For `pebble`: the cache of table blocks, from which slow followers are served.", at: func(c *Config) any { return &c.Log.CacheBytes }},
	{name: "log.open_files_max", kind: Count, doc: "For `pebble`: the maximum number of open table files.", at: func(c *Config) any { return &c.Log.OpenFilesMax }},
	{name: "log.segment_bytes", kind: Size, doc: "For `segments`: the size of a file. The first files are shorter. A server reads the newest file when it starts. The log is cut by whole files.", at: func(c *Config) any { return &c.Log.SegmentBytes }},
	{name: "log.repair", kind: Flag, doc: "`true`: a server whose store is damaged, or has lost acknowledged data, replaces it by a new one, which the other servers fill. It asks the leader first, and keeps the old store in the directory `damaged` of its data directory.", at: func(c *Config) any { return &c.Log.Repair }},

	{name: "snapshots.replay_time", kind: Duration, doc: "A server takes a snapshot when its state machine has needed this long to execute the log since the last one. A restart executes that log again. A large state gets fewer snapshots, because a server spends at most a tenth of its time on them.", at: func(c *Config) any { return &c.Snapshots.ReplayTime }},
	{name: "snapshots.log_bytes", kind: Size, doc: "A server also takes a snapshot when it has executed this much log since the last one.", at: func(c *Config) any { return &c.Snapshots.LogBytes }},
	{name: "snapshots.keep_bytes", kind: Size, doc: "How much log before the newest snapshot is kept for followers that are behind or restart. Others need the whole state. A server that is short of disk space keeps less.", at: func(c *Config) any { return &c.Snapshots.KeepBytes }},

	{name: "metrics.listen", kind: Text, doc: "Where the server shows [metrics, health and a page](monitoring.md): a port, which only this machine can reach, or an address like `\"0.0.0.0:7190\"`. Empty: nowhere. `{id}` stands for the member's id.", at: func(c *Config) any { return &c.Metrics.Listen }},
	{name: "metrics.profiles", kind: Flag, doc: "Allows profiles of the process at `/debug/pprof/` on that port.", at: func(c *Config) any { return &c.Metrics.Profiles }},

	{name: "logging.format", kind: Text, doc: "How `oarlock node` writes its log: `text` or `json`, one object a line.", at: func(c *Config) any { return &c.Logging.Format }},
	{name: "logging.levels", kind: Text, doc: "The log levels, in the format of `OARLOCK_LOG`: `\"raft=debug,info\"`. At the start, `OARLOCK_LOG` overrides this key. On SIGHUP the server reads the key again.", at: func(c *Config) any { return &c.Logging.Levels }},

	{name: "limits.sessions_max", kind: Count, doc: "Open client sessions. If there are more, the least recently used one ends.", at: func(c *Config) any { return &c.Limits.SessionsMax }},
	{name: "limits.session_results_max", kind: Count, doc: "Results kept for each session.", at: func(c *Config) any { return &c.Limits.SessionResultsMax }},
	{name: "limits.session_result_bytes", kind: Size, doc: "Bytes of results kept for each session. If there are more, the client must receive some before it can send further commands.", at: func(c *Config) any { return &c.Limits.SessionResultBytes }},
	{name: "limits.session_expiry", kind: Duration, doc: "An unused session ends after this much cluster time.", at: func(c *Config) any { return &c.Limits.SessionExpiryNanos }},
	{name: "limits.result_bytes_max", kind: Size, doc: "A longer result of a command is replaced by the error *too large*. The command stays executed.", at: func(c *Config) any { return &c.Limits.ResultBytesMax }},

	{name: "sizes.command_bytes_max", kind: Size, doc: "The largest command, and the largest query.", at: func(c *Config) any { return &c.Sizes.CommandBytesMax }},
	{name: "sizes.block_bytes_max", kind: Size, doc: "The largest block of entries.", at: func(c *Config) any { return &c.Sizes.BlockBytesMax }},
	{name: "sizes.frame_bytes_max", kind: Size, doc: "The largest frame between servers.", at: func(c *Config) any { return &c.Sizes.FrameBytesMax }},
	{name: "sizes.inflight_bytes_max", kind: Size, doc: "Bytes sent to a follower that it has not acknowledged yet.", at: func(c *Config) any { return &c.Sizes.InflightBytesMax }},
	{name: "sizes.inflight_messages_max", kind: Count, doc: "Messages sent to a follower that it has not acknowledged yet.", at: func(c *Config) any { return &c.Sizes.InflightMessagesMax }},
	{name: "sizes.tail_bytes_max", kind: Size, doc: "Recent blocks kept in memory, for all groups of a server together.", at: func(c *Config) any { return &c.Sizes.TailBytesMax }},
	{name: "sizes.inbox_bytes_max", kind: Size, doc: "Received and not processed yet, for each group.", at: func(c *Config) any { return &c.Sizes.InboxBytesMax }},
	{name: "sizes.inbox_server_bytes_max", kind: Size, doc: "Received and not processed yet, for all groups of a server together.", at: func(c *Config) any { return &c.Sizes.InboxServerBytesMax }},
	{name: "sizes.uncommitted_bytes_max", kind: Size, doc: "Appended by a leader and not committed yet, for each group.", at: func(c *Config) any { return &c.Sizes.UncommittedBytesMax }},
	{name: "sizes.uncommitted_server_bytes_max", kind: Size, doc: "Appended by a leader and not committed yet, for all groups of a server together.", at: func(c *Config) any { return &c.Sizes.UncommittedServerBytesMax }},
	{name: "sizes.unapplied_bytes_max", kind: Size, doc: "Committed and not executed yet, for each group.", at: func(c *Config) any { return &c.Sizes.UnappliedBytesMax }},
	{name: "sizes.unapplied_server_bytes_max", kind: Size, doc: "Committed and not executed yet, for all groups of a server together.", at: func(c *Config) any { return &c.Sizes.UnappliedServerBytesMax }},

	{name: "tls.certificate", kind: Text, doc: "The server's certificate chain (PEM). `{id}` stands for the member's id.", at: func(c *Config) any { return &c.TLS.Certificate }},
	{name: "tls.key", kind: Text, doc: "The certificate's private key (PEM). `{id}` stands for the member's id.", at: func(c *Config) any { return &c.TLS.Key }},
	{name: "tls.authorities", kind: Text, doc: "The authorities that sign the certificates of servers and clients (PEM).", at: func(c *Config) any { return &c.TLS.Authorities }},

	{name: "rights.read", kind: List, doc: "Clients that may read: queries, and the status of servers and members.", at: func(c *Config) any { return &c.Rights.Read }},
	{name: "rights.write", kind: List, doc: "Clients that may read and write.", at: func(c *Config) any { return &c.Rights.Write }},
	{name: "rights.admin", kind: List, doc: "Clients that may do everything: also change members and leadership, and take snapshots and backups.", at: func(c *Config) any { return &c.Rights.Admin }},

	{name: "member.id", kind: Count, doc: "The server's number, from 1. **Never give it to another server.**"},
	{name: "member.address", kind: Text, doc: "Where the other servers reach this one: host and port.", memberAt: func(m *Member) any { return &m.Address }},
	{name: "member.listen", kind: Text, doc: "What the server listens on, if that differs from `address` (\"0.0.0.0:7101\" in a container).", memberAt: func(m *Member) any { return &m.Listen }},
	{name: "member.client_address", kind: Text, doc: "A separate address for clients. Without it, clients use `address`. With TLS it is required for clients.", memberAt: func(m *Member) any { return &m.ClientAddress }},
	{name: "member.data", kind: Text, doc: "The data directory. A relative path starts at the folder of this file.", memberAt: func(m *Member) any { return &m.Data }},
	{name: "member.founder", kind: Flag, doc: "`true` for the initial members of the cluster, `false` for a server that was added later.", memberAt: func(m *Member) any { return &m.Founder }},
	{name: "member.priority", kind: Count, orZero: true, doc: "From 0 to 255. A leader transfers leadership to a voter with a higher priority when that one has caught up. The priority does not affect elections.", memberAt: func(m *Member) any { return &m.Priority }},
}

var settingsByName = func() map[string]setting {
	byName := make(map[string]setting, len(settings))
	for _, s := range settings {
		byName[s.name] = s
	}
	return byName
}()

// Keys returns all settings, in the order of docs/configuration.md.
func Keys() []Key {
	keys := make([]Key, 0, len(settings))
	defaults := Default()
	for _, s := range settings {
		key := Key{Name: s.name, Kind: s.kind, Doc: s.doc}
		switch {
		case s.memberAt != nil:
			key.Default = format(s.kind, s.memberAt(&Member{Founder: true}))
		case s.at != nil && s.name != "cluster.id":
			key.Default = format(s.kind, s.at(defaults))
		}
		keys = append(keys, key)
	}
	return keys
}

func keyNames() []string {
	names := make([]string, 0, len(settings))
	for _, s := range settings {
		names = append(names, s.name)
	}
	return names
}

// Set changes one setting, given as text: Set("timing.close_timeout", "5s"). A member's keys include its id, as in
// "member.2.address"; Set adds the member if it does not exist. The error is an *Error. Call Validate after the last
// Set to detect settings that contradict each other.
func (c *Config) Set(key, value string) error {
	if text := c.set(key, value); text != "" {
		return &Error{Key: key, Text: text}
	}
	if c.lines == nil {
		c.lines = make(map[string]int)
	}
	c.lines[key] = 0 // not in the file, or not any more
	return nil
}

// set is Set, with what is wrong as text.
func (c *Config) set(key, value string) (wrong string) {
	members := len(c.Members)
	s, target, wrong := c.target(key, true)
	if wrong == "" {
		wrong = s.assign(target, value)
	}
	if wrong != "" {
		c.Members = c.Members[:members]
	}
	return wrong
}

// Value returns the value of a setting, as text that Set accepts.
func (c *Config) Value(key string) (string, error) {
	s, target, wrong := c.target(key, false)
	if wrong != "" {
		return "", &Error{Key: key, Text: wrong}
	}
	return format(s.kind, target), nil
}

// target finds a key's setting and a pointer to its field.
func (c *Config) target(key string, add bool) (s setting, at any, wrong string) {
	rest, ofMember := strings.CutPrefix(key, "member.")
	if !ofMember {
		s, ok := settingsByName[key]
		if !ok {
			return s, nil, "unknown key" + didYouMean(key, keyNames())
		}
		return s, s.at(c), ""
	}
	number, name, _ := strings.Cut(rest, ".")
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil || id == 0 {
		return s, nil, "a member key must include the member's id, like \"member.1.address\""
	}
	s, ok := settingsByName["member."+name]
	if !ok || s.memberAt == nil {
		return s, nil, "unknown key" + didYouMean("member."+name, keyNames())
	}
	for i := range c.Members {
		if c.Members[i].ID == raft.ServerID(id) {
			return s, s.memberAt(&c.Members[i]), ""
		}
	}
	if !add {
		return s, nil, fmt.Sprintf("there is no member %d", id)
	}
	c.Members = append(c.Members, Member{ID: raft.ServerID(id), Founder: true})
	return s, s.memberAt(&c.Members[len(c.Members)-1]), ""
}

func format(kind Kind, at any) string {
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
		return formatSize(n)
	case Duration:
		return formatDuration(time.Duration(n))
	}
	return strconv.FormatInt(n, 10)
}

// assign reads value into the field that at points to, and returns what is wrong with it.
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
		n, err = parseSize(value)
	case Duration:
		var d time.Duration
		d, err = parseDuration(value)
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
		*p = nil
		for _, one := range strings.Split(value, ",") {
			if one = strings.TrimSpace(one); one != "" {
				*p = append(*p, one)
			}
		}
	case *raft.ClusterID:
		id, err := raft.ParseClusterID(value)
		if err != nil {
			return err.Error() + "; `oarlock init` generates a cluster id"
		}
		*p = id
	}
	return ""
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
	if s.orZero {
		least = 0
	}
	if n < least || n > most {
		return fmt.Sprintf("%s is out of range: use %s to %s", format(s.kind, &n), format(s.kind, &least), format(s.kind, &most))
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
