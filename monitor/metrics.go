package monitor

import (
	"github.com/prometheus/client_golang/prometheus"
)

// metric describes one metric. Its name is permanent: dashboards and alerts use it.
type metric struct {
	name   string
	help   string
	kind   prometheus.ValueType // zero for a histogram
	labels []string             // in addition to "server", which every metric has
}

// metrics lists all metrics, in the order of docs/reference/metrics.md.
var metrics []*metric

func (m *metric) desc(server string) *prometheus.Desc {
	return prometheus.NewDesc(m.name, m.help, m.labels, prometheus.Labels{"server": server})
}

func gauge(name, help string, labels ...string) *metric {
	return registerMetric(&metric{"oarlock_" + name, help, prometheus.GaugeValue, labels})
}

func counter(name, help string, labels ...string) *metric {
	return registerMetric(&metric{"oarlock_" + name + "_total", help, prometheus.CounterValue, labels})
}

func registerMetric(m *metric) *metric {
	metrics = append(metrics, m)
	return m
}

// Metrics of the server.
var (
	infoMetric       = gauge("info", "Always 1. The labels hold the cluster id, the id of the server's store (its log and snapshots), and the oarlock version.", "cluster", "store", "version")
	problemCount     = gauge("troubles", "Number of problems that need an operator. The server's status lists them.")
	verdictLevel     = gauge("verdict", "This server's verdict on the cluster: 0 ok, 1 degraded, 2 unknown, 3 down. It is unknown for the first seconds.")
	oldestBackupTime = gauge("oldest_backup_timestamp_seconds", "The oldest last good backup of this server's groups and shards; 0 if one has none. The lowest value of all servers is the cluster's last good backup.")
	archiveDueTime   = gauge("archive_due_timestamp_seconds", "The archive is behind after this Unix time, unless the archiver reports again. It covers the groups and shards that this server leads, and is absent if no archiver has made their last good backup.")
	stageLatency     = registerMetric(&metric{
		name: "oarlock_stage_seconds", labels: []string{"stage"},
		help: "Latency of commands by stage. The leader measures queue (arrival to append), replication (append to commit, including the disk write) and apply (commit to result). Every server measures disk (one synced write to the log).",
	})
	saves               = counter("saves", "Batches of Raft updates, such as entries and votes, saved to disk. Several batches can share one sync.")
	syncs               = counter("syncs", "Writes to the Raft log, with one sync each.")
	savedBytes          = counter("saved_bytes", "Bytes of log entries saved to disk.")
	elections           = counter("elections", "Elections that this server has started.")
	events              = counter("events", "Events by kind, such as leader, snapshot and trouble.", "kind")
	certificateExpiry   = gauge("expiry_timestamp_seconds", "When a certificate expires, in Unix time. The name label is tls.certificate for this server's certificate chain, and tls.authorities for the CA certificates.", "name")
	certificateLifetime = gauge("lifetime_seconds", "The whole period of validity of the certificate in oarlock_expiry_timestamp_seconds.", "name")
	logLinesLost        = counter("log_lines_lost", "Log lines that were dropped because the log output was too slow or could not be written.")
)

// Totals of a server with several groups.
var (
	groupCount  = gauge("groups", "Replicas by state: leader, follower, no_leader, problem, stopped, removed or not_open. Only with several groups.", "state")
	allCommands = counter("groups_commands", "Commands executed by all open groups. Only with several groups.")
	allReads    = counter("groups_reads", "Queries answered by all open groups. Only with several groups.")
)

// Totals of a server with shards.
var (
	shardCount    = gauge("shards", "Shards of the whole cluster, as this server sees them: settled, creating, moving, erasing (a former replica is left), deleting, retired (replaced by a recovery), degraded (a replica is down or has a defect) or unavailable (no write is possible from here).", "kind", "state")
	shardReplicas = gauge("shard_replicas", "This server's replicas of shards by state: leader, follower, moving, no_leader, problem or stopped.", "kind", "state")
	shardCommands = counter("shard_commands", "Commands executed by this server's replicas of shards.", "kind")
	shardReads    = counter("shard_reads", "Queries answered by this server's replicas of shards.", "kind")
	shardServers  = gauge("shard_servers", "Servers in the catalog by state: up, draining or down.", "state")
)

// Metrics of the disk that the log is on.
var (
	diskFree    = gauge("disk_free_bytes", "Free space on the disk that holds the Raft log, not counting oarlock_disk_reserve_bytes.")
	diskReserve = gauge("disk_reserve_bytes", "Disk space that the server has preallocated, so that it can still write when the disk fills up.")
	diskMissing = gauge("disk_missing_bytes", "Bytes that you must free for oarlock_disk_full to return to 0. If the disk is only low on space, the bytes to free for oarlock_disk_low to return to 0.")
	diskLow     = gauge("disk_low", "1 if the disk is full or nearly full.")
	diskFull    = gauge("disk_full", "1 if the disk has no space left except the preallocated reserve.")
)

// Metrics of the network between the servers.
var (
	peerConnected      = gauge("peer_connected", "1 if this server is connected to the peer.", "peer")
	peerFullRate       = gauge("peer_full_link_bytes_per_second", "The rate at which the peer's data has arrived while its link was full. 0 if it has not been full for 30 seconds.", "peer")
	sentMessages       = counter("sent_messages", "Messages sent to other servers.")
	sentBytes          = counter("sent_bytes", "Bytes sent to other servers.")
	receivedMessages   = counter("received_messages", "Messages received from other servers.")
	receivedBytes      = counter("received_bytes", "Bytes received from other servers.")
	droppedMessages    = counter("dropped_messages", "Messages to other servers that were dropped because a send queue was full or a connection was lost.")
	sendQueue          = gauge("send_queue_bytes", "Bytes waiting to be sent to other servers.")
	refusedConnections = counter("refused_connections", "Peer connections that this server refused because of invalid data, a wrong cluster id or a connection limit.")
)

// queueMetrics describe the queues inbox (received), uncommitted (appended by a leader) and unapplied (committed).
type queueMetrics struct{ bytes, limit, refused *metric }

func newQueueMetrics(whose, where string, labels ...string) queueMetrics {
	labels = append([]string{"queue"}, labels...)
	return queueMetrics{
		bytes:   gauge(whose+"queue_bytes", "Bytes in a queue "+where+".", labels...),
		limit:   gauge(whose+"queue_limit_bytes", "Limit of oarlock_"+whose+"queue_bytes.", labels...),
		refused: counter(whose+"queue_refused", "Requests that were refused because a queue "+where+" was full.", labels...),
	}
}

var (
	serverQueues = newQueueMetrics("server_", "shared by all groups on the server")
	groupQueues  = newQueueMetrics("", "of one group", "group")
)

// Metrics of each group.
var (
	isLeader        = gauge("leader", "1 if this server is the leader.", "group")
	hasLeader       = gauge("has_leader", "1 if this server knows which server is the leader.", "group")
	stopped         = gauge("stopped", "1 if this server's replica of the group has stopped after a failure.", "group")
	readOnly        = gauge("read_only", "1 if this leader refuses new commands because fewer than a majority of the voters have free disk space.", "group")
	electionTimeout = gauge("election_timeout_seconds", "The minimum election timeout in force. Slow disks and links raise it above the setting.", "group")
	storageHung     = gauge("storage_hung", "1 if writes are pending and the disk has completed none of them for an election timeout.", "group")
	applyHung       = gauge("apply_hung_seconds", "How long the state machine has been stalled with entries waiting to be executed. Stays 0 until the stall has lasted an election timeout.", "group")
	term            = gauge("term", "Current term.", "group")
	firstIndex      = gauge("first_index", "Index of the first entry in the log.", "group")
	lastIndex       = gauge("last_index", "Index of the last entry in the log.", "group")
	commitIndex     = gauge("commit_index", "Index of the last entry that is known to be committed.", "group")
	appliedIndex    = gauge("applied_index", "Index of the last entry that the state machine has executed.", "group")
	snapshotIndex   = gauge("snapshot_index", "Index of the last entry in the newest snapshot.", "group")
	snapshotBytes   = gauge("snapshot_bytes", "Size of the newest snapshot.", "group")
	snapshotSeconds = gauge("snapshot_seconds", "How long the last snapshot took, without the pauses in which it yielded to commands.", "group")
	lastBackup      = gauge("last_backup_timestamp_seconds", "The last good backup or archive holds every write that was acknowledged before this Unix time; 0 if there is none.", "group")
	commands        = counter("commands", "Commands that the state machine has executed, without replays.", "group")
	reads           = counter("reads", "Queries by consistency level.", "group", "consistency")
	sessions        = gauge("sessions", "Open client sessions.", "group")
	members         = gauge("members", "Members known to this server, by role: voter or learner.", "group", "role")
	spares          = gauge("spares", "Members that are marked as spares, also those that have taken a vote. Only the leader of group 1 reports it, if there are any.", "group")
	sparesReady     = gauge("spares_ready", "Spares that could take the vote of a dead server now. It is reported with `oarlock_spares`.", "group")
	inboxDropped    = counter("inbox_lost_messages", "Received messages that were dropped because the inbox was full.", "group")
)

// Metrics of the application in each group.
var (
	waiters         = gauge("waiters", "Queries that wait for a change.", "group")
	waiterWakeups   = counter("waiter_wakeups", "Times that a change has made a waiting query run again.", "group")
	waitersReturned = counter("waiters_returned", "Waiting queries given back because the server could not follow the group.", "group")
	waitersRefused  = counter("waiters_refused", "Queries refused because of sizes.waiters_max.", "group")
	queryPanics     = counter("query_panics", "Queries at which the state machine panicked.", "group")
	activeVersion   = gauge("application_version", "Active version of the application.", "group")
	finalized       = gauge("finalized", "1 if the group has level 1 or higher.", "group")
	rulesLevel      = gauge("rules_level", "The level of oarlock's rules in the group.", "group")
	finalizeDue     = gauge("finalize_due", "1 on the leader if the group has level 0, although every member supports level 1.", "group")
	upgradeHeld     = gauge("upgrade_held", "1 if an operator holds the level, and the activation of new versions and schemas.", "group")
	upgradeBlocked  = gauge("upgrade_blocked", "1 for each member that prevents level 1 or the next activation. Only the leader reports it.", "group", "member")
	stateChecks     = counter("state_checks", "State checks in which this server has taken part.", "group")
	hashSeconds     = counter("state_hash_seconds", "Time spent hashing the state.", "group")
	differences     = gauge("differences", "Current differences between any replicas of the group.", "group")
	quarantined     = gauge("quarantined", "1 if this server's state differs from the majority's or the previous program's, so that it serves no reads.", "group")
)

// Metrics of a Go model or a Python class. Shards are added up by kind, and other groups have no kind.
var (
	calls       = counter("calls", "Committed calls of a model's or a class's command, by outcome: executed or refused. Every replica counts them, but not in a replay.", "group", "kind", "command", "outcome")
	callSeconds = counter("call_seconds", "Time spent in those calls. In Go, it is estimated from samples.", "group", "kind", "command")
	tableRows   = gauge("table_rows", "Rows in a table.", "group", "kind", "table")
	tableBytes  = gauge("table_bytes", "Size of a table's encoded keys and rows, without its indexes.", "group", "kind", "table")
)

// Metrics of each follower. Only the leader reports them.
var (
	followerLag       = gauge("follower_lag_entries", "Entries in the leader's log that the follower has not yet acknowledged. Absent if it has not answered this leader.", "group", "follower")
	followerApplyLag  = gauge("follower_apply_lag_entries", "Committed entries that the follower has not yet reported as executed.", "group", "follower")
	followerSilence   = gauge("follower_silent_seconds", "Time since the follower last answered; +Inf if it never did.", "group", "follower")
	followerRoundTrip = gauge("follower_round_trip_seconds", "Time that the follower takes to answer a heartbeat; 0 until it is measured.", "group", "follower")
)
