package monitor

import (
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/oarlock/oarlock/server"
)

// Collector returns a collector of the server's metrics for your own Prometheus registry. It is safe to use while the
// server is running. Collectors for several servers can share a registry, because every metric has a "server" label.
// Collection never blocks on disk or network I/O.
func Collector(s *server.Server) prometheus.Collector {
	return &collector{server: s, id: strconv.FormatUint(uint64(s.Status().Identity.Server), 10)}
}

type collector struct {
	server *server.Server
	id     string
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range metrics {
		out <- m.desc(c.id)
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	st := c.server.Status()
	s := metricSink{out: out, id: c.id}
	s.collectServer(&st)
	s.collectLatency(&st)
	for i := range st.Groups {
		s.collectGroup(&st.Groups[i])
	}
}

// metricSink sends the metrics of one server to a Prometheus registry.
type metricSink struct {
	out chan<- prometheus.Metric
	id  string
}

func (s metricSink) send(m *metric, value float64, labels ...string) {
	s.out <- prometheus.MustNewConstMetric(m.desc(s.id), m.kind, value, labels...)
}

func (s metricSink) sendFlag(m *metric, holds bool, labels ...string) {
	value := 0.0
	if holds {
		value = 1
	}
	s.send(m, value, labels...)
}

func (s metricSink) collectServer(st *server.Status) {
	s.send(infoMetric, 1, st.Identity.Cluster.String(), st.Identity.Store.String(), st.Version)
	s.send(problemCount, float64(len(st.Troubles)))
	s.send(saves, float64(st.Saves))
	s.send(syncs, float64(st.SaveCalls))
	s.send(savedBytes, float64(st.SaveBytes))
	s.send(elections, float64(st.Elections))
	for kind, n := range st.Events {
		s.send(events, float64(n), strings.ReplaceAll(kind.String(), " ", "_"))
	}
	s.send(logLinesLost, float64(st.LogLinesLost))
	s.collectQueues(serverQueues, st.Inbox, st.Uncommitted, st.Unapplied)
	if room := st.Room; room != nil {
		s.send(diskFree, float64(room.Free))
		s.send(diskReserve, float64(room.Reserve))
		s.send(diskMissing, float64(room.Missing))
		s.sendFlag(diskLow, room.Low)
		s.sendFlag(diskFull, room.Full)
	}
	for name, at := range st.Expiries {
		s.send(certificateExpiry, float64(at.Unix()), name)
	}
	t := &st.Transport
	s.send(sentMessages, float64(t.SentMessages))
	s.send(sentBytes, float64(t.SentBytes))
	s.send(receivedMessages, float64(t.Received))
	s.send(receivedBytes, float64(t.ReceivedBytes))
	s.send(droppedMessages, float64(t.DroppedMessages))
	s.send(sendQueue, float64(t.QueuedBytes))
	s.send(refusedConnections, float64(t.RefusedConns))
	connected := make(map[string]bool)
	for _, p := range t.Peers { // A server appears once for each of its stores, so the entries are merged.
		if id := strconv.FormatUint(uint64(p.ID), 10); !p.Visitor {
			connected[id] = connected[id] || p.Connected
		}
	}
	for id, is := range connected {
		s.sendFlag(peerConnected, is, id)
	}
}

func (s metricSink) collectQueues(q queueMetrics, inbox, uncommitted, unapplied server.BoundStatus, labels ...string) {
	for _, one := range []struct {
		name  string
		state server.BoundStatus
	}{{"inbox", inbox}, {"uncommitted", uncommitted}, {"unapplied", unapplied}} {
		all := append([]string{one.name}, labels...)
		s.send(q.bytes, float64(one.state.Bytes), all...)
		s.send(q.limit, float64(one.state.BytesMax), all...)
		s.send(q.refused, float64(one.state.Refused), all...)
	}
}

// collectLatency sends the latency histogram of each stage. Prometheus expects each bucket to include all lower ones.
func (s metricSink) collectLatency(st *server.Status) {
	for name, took := range st.Latency.Stages() {
		buckets, below := make(map[float64]uint64), uint64(0)
		for i, n := range took.Buckets {
			below += n
			if limit, limited := took.Limit(i); limited {
				buckets[float64(limit)/1e9] = below
			}
		}
		s.out <- prometheus.MustNewConstHistogram(stageLatency.desc(s.id), took.Count, took.Sum.Seconds(), buckets, name)
	}
}
