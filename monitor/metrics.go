package monitor

import (
	"github.com/prometheus/client_golang/prometheus"
)

// metric describes one metric. Its name is permanent: dashboards and alerts use it.
type metric struct {
	name   string
	help   string
	kind   prometheus.ValueType // none: a histogram
	labels []string             // besides server
}

// metrics has all of them, in the order of docs/monitoring.md.
var metrics []*metric

func (m *metric) desc(server string) *prometheus.Desc {
	return prometheus.NewDesc(m.name, m.help, m.labels, prometheus.Labels{"server": server})
}

func gauge(name, help string, labels ...string) *metric {
	return listed(&metric{"oarlock_" + name, help, prometheus.GaugeValue, labels})
}

func counter(name, help string, labels ...string) *metric {
	return listed(&metric{"oarlock_" + name + "_total", help, prometheus.CounterValue, labels})
}

func listed(m *metric) *metric {
	metrics = append(metrics, m)
	return m
}

// Of the server.
var (
	info     = gauge("info", "Always 1. The labels identify the server's cluster, store and version.", "cluster", "store", "version")
	troubles = gauge("troubles", "Number of problems that need an operator. The server's status lists them.")
	latency  = listed(&metric{
		name: "oarlock_stage_seconds", labels: []string{"stage"},
		help: "Duration of each stage of a command: queue, disk, replication (which includes disk), apply.",
	})
	saves        = counter("saves", "Batches of changes that were made durable.")
	syncs        = counter("syncs", "Writes to the Raft log, with one sync each.")
	savedBytes   = counter("saved_bytes", "Size of the saved log entries.")
	elections    = counter("elections", "Elections that this server has started.")
	events       = counter("events", "Events by kind, such as leader, snapshot and trouble.", "kind")
	expiry       = gauge("expiry_timestamp_seconds", "When a certificate of this server expires, in Unix time.", "name")
	logLinesLost = counter("log_lines_lost", "Log lines that were dropped because the log output was too slow or could not be written.")
)

// Of the disk that the log is on.
var (
	diskFree    = gauge("disk_free_bytes", "Free space on the log's disk, excluding the space reserved for use when the disk is full.")
	diskReserve = gauge("disk_reserve_bytes", "Disk space that the log keeps in reserve.")
	diskMissing = gauge("disk_missing_bytes", "Disk space that must be freed to clear oarlock_disk_full. If the disk is not full, the space needed to clear oarlock_disk_low.")
	diskLow     = gauge("disk_low", "1 if the disk may soon be full.")
	diskFull    = gauge("disk_full", "1 if the disk is full, apart from the space that the log keeps in reserve.")
)

// Of the network between the servers.
var (
	peerConnected      = gauge("peer_connected", "1 if this server is connected to the peer.", "peer")
	sentMessages       = counter("sent_messages", "Messages sent to other servers.")
	sentBytes          = counter("sent_bytes", "Bytes sent to other servers.")
	receivedMessages   = counter("received_messages", "Messages received from other servers.")
	receivedBytes      = counter("received_bytes", "Bytes received from other servers.")
	droppedMessages    = counter("dropped_messages", "Messages to other servers that were not sent: a queue was full or a connection was lost.")
	sendQueue          = gauge("send_queue_bytes", "Bytes waiting to be sent to other servers.")
	refusedConnections = counter("refused_connections", "Connections from other servers that were refused.")
)

// queueMetrics describe the queues inbox (received), uncommitted (appended by a leader) and unapplied (committed).
type queueMetrics struct{ bytes, limit, refused *metric }

func queuesOf(whose, where string, labels ...string) queueMetrics {
	labels = append([]string{"queue"}, labels...)
	return queueMetrics{
		bytes:   gauge(whose+"queue_bytes", "Bytes in a queue "+where+".", labels...),
		limit:   gauge(whose+"queue_limit_bytes", "Limit of oarlock_"+whose+"queue_bytes.", labels...),
		refused: counter(whose+"queue_refused", "Requests that were refused because a queue "+where+" was full.", labels...),
	}
}

var (
	serverQueues = queuesOf("server_", "shared by all groups on the server")
	groupQueues  = queuesOf("", "of one group", "group")
)

// Of each group.
var (
	leads           = gauge("leader", "1 if this server is the leader.", "group")
	hasLeader       = gauge("has_leader", "1 if this server knows a leader.", "group")
	stopped         = gauge("stopped", "1 if the replica has stopped after a failure.", "group")
	readOnly        = gauge("read_only", "1 if this leader refuses new commands because fewer than a majority of the voters have free disk space.", "group")
	storageHung     = gauge("storage_hung", "1 if writes are pending and the disk has completed none of them for an election timeout.", "group")
	applyHung       = gauge("apply_hung_seconds", "How long the state machine has been stalled with work pending; 0 if it is making progress.", "group")
	term            = gauge("term", "Current term.", "group")
	firstIndex      = gauge("first_index", "Index of the first entry in the log.", "group")
	lastIndex       = gauge("last_index", "Index of the last entry in the log.", "group")
	commitIndex     = gauge("commit_index", "Index of the last entry that is known to be committed.", "group")
	appliedIndex    = gauge("applied_index", "Index of the last entry that the state machine has executed.", "group")
	snapshotIndex   = gauge("snapshot_index", "Index of the last entry in the newest snapshot.", "group")
	snapshotBytes   = gauge("snapshot_bytes", "Size of the newest snapshot.", "group")
	snapshotSeconds = gauge("snapshot_seconds", "How long the last snapshot took.", "group")
	commands        = counter("commands", "Commands that the state machine has executed.", "group")
	reads           = counter("reads", "Queries by consistency level.", "group", "consistency")
	sessions        = gauge("sessions", "Open client sessions.", "group")
	members         = gauge("members", "Members known to this server, by role: voter or learner.", "group", "role")
	inboxLost       = counter("inbox_lost_messages", "Received messages that were dropped because the inbox was full.", "group")
)

// Of each follower, as the leader sees it. Only a leader has them.
var (
	lag      = gauge("follower_lag_entries", "Entries in the leader's log that the follower is not known to have saved.", "group", "follower")
	applyLag = gauge("follower_apply_lag_entries", "Committed entries that the follower's state machine is not known to have executed.", "group", "follower")
	silent   = gauge("follower_silent_seconds", "Time since the follower last answered; +Inf if it never did.", "group", "follower")
)
