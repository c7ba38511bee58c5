package monitor

import (
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Collector returns a collector of the server's metrics for your own Prometheus registry. It is safe to use while the
// server is running. Collectors for several servers can share a registry, because every metric has a "server" label.
// Collection never blocks on disk or network I/O. Shards are counted by kind and state, and have no "group" label.
// For the verdict, the server asks the other members for their state every few seconds from now on.
func Collector(s *server.Server) prometheus.Collector { return newCollector(sharedJudge(s), true) }

// BriefCollector is like Collector, for a server with many groups. The metrics with a "group" label cover only the first
// 100 groups by id, and up to 100 more that need attention.
func BriefCollector(s *server.Server) prometheus.Collector {
	return newCollector(sharedJudge(s), false)
}

func newCollector(j *judge, allGroups bool) *collector {
	return &collector{server: j.server, judge: j, id: strconv.FormatUint(uint64(j.self), 10), allGroups: allGroups}
}

type collector struct {
	server    *server.Server
	judge     *judge
	id        string
	allGroups bool
	allShards bool
	shardWork shardWork
	usage     applicationUsage
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range metrics {
		out <- m.desc(c.id)
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.shardWork.mu.Lock()
	st, state := c.server.Status(), health.Catalog(c.server)
	backup, due := oldestBackup(&st, state), archiveDue(&st)
	var catalogs, shards []server.GroupStatus
	if state != nil {
		from, to := firstFrom(st.Groups, catalog.Group), firstFrom(st.Groups, catalog.Group+1)
		st.Groups, catalogs, shards = st.Groups[:from:from], st.Groups[from:to], st.Groups[to:]
		st.UnopenedGroups = slices.DeleteFunc(st.UnopenedGroups, func(id raft.GroupID) bool { return id >= catalog.Group })
		c.shardWork.add(state, shards)
	}
	done := maps.Clone(c.shardWork.byKind)
	c.shardWork.mu.Unlock()
	s, verdict := metricSink{out: out, id: c.id}, c.judge.lastView()
	if state != nil {
		s.collectShards(state, verdict.shards, storeOf(&st), shards, done)
	}
	s.send(verdictLevel, float64(verdict.Level))
	if backup != nil {
		s.send(oldestBackupTime, float64(max(backup.Time.Unix(), 0)))
	}
	if !due.IsZero() {
		s.send(archiveDueTime, float64(due.Unix()))
	}
	s.collectServer(&st)
	s.collectLatency(&st)
	totals, labelled := health.Summarize(&st, 0)
	if len(st.Groups) > 1 {
		s.collectTotals(&st, totals)
	}
	if c.allGroups {
		labelled = st.Groups
	}
	s.collectUsage(c.usage.read(context.Background(), c.server).ofGroups(labelled))
	if !c.allShards {
		shards = nil
	}
	for _, groups := range [][]server.GroupStatus{labelled, catalogs, shards} {
		for i := range groups {
			s.collectGroup(&groups[i])
		}
	}
}

func (s metricSink) collectTotals(st *server.Status, totals map[health.State]int) {
	for _, state := range health.States {
		s.send(groupCount, float64(totals[state]), string(state))
	}
	s.send(groupCount, float64(len(st.UnopenedGroups)), "not_open")
	var executed, read uint64
	for i := range st.Groups {
		done := workOf(&st.Groups[i])
		executed, read = executed+done.commands, read+done.reads
	}
	s.send(allCommands, float64(executed))
	s.send(allReads, float64(read))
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
	for name, lifetime := range st.Lifetimes {
		s.send(certificateLifetime, lifetime.Seconds(), name)
	}
	t := &st.Transport
	s.send(sentMessages, float64(t.SentMessages))
	s.send(sentBytes, float64(t.SentBytes))
	s.send(receivedMessages, float64(t.Received))
	s.send(receivedBytes, float64(t.ReceivedBytes))
	s.send(droppedMessages, float64(t.DroppedMessages))
	s.send(sendQueue, float64(t.QueuedBytes))
	s.send(refusedConnections, float64(t.RefusedConns))
	connected, rates := make(map[string]bool), make(map[string]int64)
	for _, p := range t.Peers { // Merge the entries by id, because a server appears once for each of its stores.
		if id := strconv.FormatUint(uint64(p.ID), 10); !p.Visitor {
			connected[id] = connected[id] || p.Connected
			rates[id] = max(rates[id], p.FullRate)
		}
	}
	for id, is := range connected {
		s.sendFlag(peerConnected, is, id)
		s.send(peerFullRate, float64(rates[id]), id)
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

func (s metricSink) collectGroup(g *server.GroupStatus) {
	id := strconv.FormatUint(uint64(g.Group), 10)
	s.sendFlag(isLeader, g.Role == raft.RoleLeader, id)
	s.sendFlag(hasLeader, g.Leader != 0, id)
	s.sendFlag(stopped, g.Fenced != nil, id)
	s.sendFlag(readOnly, g.ReadOnly, id)
	s.send(electionTimeout, g.ElectionTimeoutMin.Seconds(), id)
	s.sendFlag(storageHung, g.StorageHung, id)
	s.send(applyHung, g.ApplyHung.Seconds(), id)
	s.send(term, float64(g.Term), id)
	s.send(firstIndex, float64(g.First), id)
	s.send(lastIndex, float64(max(g.Next, 1)-1), id)
	s.send(commitIndex, float64(g.Commit), id)
	s.send(appliedIndex, float64(g.Applied), id)
	s.send(snapshotIndex, float64(g.Snapshot), id)
	s.send(snapshotBytes, float64(g.SnapshotBytes), id)
	s.send(snapshotSeconds, g.SnapshotTook.Seconds(), id)
	s.send(lastBackup, float64(max(g.LastBackup.Unix(), 0)), id)
	s.send(commands, float64(g.NewCommands), id)
	s.send(sessions, float64(g.Sessions), id)
	s.send(members, float64(len(g.Membership.Voters)), id, "voter")
	s.send(members, float64(len(g.Membership.Learners)), id, "learner")
	if g.Spares > 0 {
		s.send(spares, float64(g.Spares), id)
		s.send(sparesReady, float64(g.SparesReady), id)
	}
	r := &g.Reads
	for _, level := range []struct {
		name  string
		count uint64
	}{{"linearizable", r.Linearizable}, {"lease", r.Lease}, {"bounded", r.Bounded}, {"stale", r.Stale}} {
		s.send(reads, float64(level.count), id, level.name)
	}
	s.send(inboxDropped, float64(g.Lost), id)
	s.collectQueues(groupQueues, g.Inbox, g.Uncommitted, g.Unapplied, id)
	if !g.Witness {
		s.collectApplication(g, id)
	}
	if g.Role == raft.RoleLeader {
		s.collectFollowers(g, id)
	}
}

func (s metricSink) collectApplication(g *server.GroupStatus, id string) {
	s.send(waiters, float64(g.Waiters.Waiting), id)
	s.send(waiterWakeups, float64(g.Waiters.Wakeups), id)
	s.send(waitersReturned, float64(g.Waiters.Returned), id)
	s.send(waitersRefused, float64(g.Waiters.Refused), id)
	s.send(queryPanics, float64(g.QueryPanics), id)
	s.send(activeVersion, float64(g.Upgrade.Version), id)
	s.sendFlag(finalized, g.Upgrade.Finalized, id)
	s.send(rulesLevel, float64(g.Upgrade.Level), id)
	s.sendFlag(finalizeDue, g.Upgrade.CanFinalize, id)
	s.sendFlag(upgradeHeld, g.Upgrade.Held, id)
	s.send(stateChecks, float64(g.Checks.Checks), id)
	s.send(hashSeconds, float64(g.Checks.HashNanos)/1e9, id)
	s.send(differences, float64(len(g.Checks.Differences)), id)
	s.sendFlag(quarantined, g.Checks.Quarantined, id)
	blocking := make(map[raft.ServerID]bool) // Merge by id: a server appears twice while its store is being replaced.
	for _, b := range g.Upgrade.Blockers {
		blocking[b.Server] = true
	}
	for member := range blocking {
		s.send(upgradeBlocked, 1, id, strconv.FormatUint(uint64(member), 10))
	}
}

func (s metricSink) collectFollowers(g *server.GroupStatus, id string) {
	for _, p := range followerProgress(g) {
		follower := strconv.FormatUint(uint64(p.ID), 10)
		if p.Match > 1 || p.Silent < g.ElectionTimeoutMax { // Otherwise the leader does not know what the follower has.
			s.send(followerLag, entriesBehind(g, g.Next-1, p.Match), id, follower)
		}
		if p.Applied != 0 { // Otherwise the follower has not reported its applied index to this leader.
			s.send(followerApplyLag, entriesBehind(g, g.Commit, p.Applied), id, follower)
		}
		silence := p.Silent.Seconds()
		if p.Silent == raft.Never {
			silence = math.Inf(1)
		}
		s.send(followerSilence, silence, id, follower)
		s.send(followerRoundTrip, p.RoundTrip.Seconds(), id, follower)
	}
}

// followerProgress returns the progress of each member that a leader replicates to. While a member's store is being
// replaced, the leader tracks both stores. The result then contains the store that responded most recently.
func followerProgress(g *server.GroupStatus) map[raft.ServerID]raft.ProgressStatus {
	all := make(map[raft.ServerID]raft.ProgressStatus, len(g.Progress))
	for _, p := range g.Progress {
		if other, twice := all[p.ID]; p.Left == 0 && (!twice || p.Silent < other.Silent) {
			all[p.ID] = p
		}
	}
	return all
}

// entriesBehind returns to - from, or 0 if that would be negative. A from of 0 or 1 means that the follower's position is not
// known yet. The distance is then measured from the start of the log, because the indexes of a restored group do not begin at 1.
func entriesBehind(g *server.GroupStatus, to, from raft.Index) float64 {
	if from <= 1 && g.First > 1 {
		from = g.First - 1
	}
	if from >= to {
		return 0
	}
	return float64(to - from)
}
