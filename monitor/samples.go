package monitor

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// A sample is taken every sampleInterval. The monitoring page plots the samples that are at most sampleSpan old.
const (
	sampleInterval = 5 * time.Second
	sampleSpan     = 15 * time.Minute
)

// gapIntervals is the number of intervals without a sample from which on a chart has a gap.
const gapIntervals = 3

// sampleHistory holds the recent samples that the monitoring page plots.
type sampleHistory struct {
	before   server.Status // the status at the previous sample; only the goroutine calling add uses it, beforeAt and shards
	beforeAt time.Time
	shards   shardWork

	mu      sync.Mutex
	samples []sample
}

// sample holds the measurements of one sampleInterval.
type sample struct {
	at          time.Time
	afterGap    bool               // the server was down or paused before this sample
	median, p99 map[string]float64 // latency in seconds, by stage; stages without measurements are omitted
	syncs       float64            // per second
	groups      []groupSample      // sorted by id
}

// groupSample is one group's part of a sample. It is kept small, because a server can have thousands of groups.
type groupSample struct {
	group             raft.GroupID
	commands, queries float32 // per second
	unexecuted        float32
	followers         []followerSample
}

type followerSample struct {
	id     raft.ServerID
	behind float32
}

// status returns the status for a sample. The page cannot select a shard, so the shards' work counts for the default group.
func (h *sampleHistory) status(s *server.Server) server.Status {
	st, state := s.StatusFrom(0, health.GroupsListedMax), health.Catalog(s)
	if state == nil || len(st.Groups) == 0 {
		return st
	}
	h.shards.add(state, s.StatusFrom(catalog.Group+1, math.MaxInt).Groups)
	for _, done := range h.shards.byKind {
		st.Groups[0].NewCommands += done.commands
		st.Groups[0].Reads.Stale += done.reads // A sample has only the sum of all levels.
	}
	return st
}

// add appends a sample computed from the difference between st and the previous status, and drops samples older than sampleSpan.
func (h *sampleHistory) add(at time.Time, st server.Status, verdict health.Verdict) {
	before, seconds := h.before, at.Sub(h.beforeAt).Seconds()
	h.before, h.beforeAt = st, at
	s := sample{at: at, median: map[string]float64{}, p99: map[string]float64{}, syncs: float64(st.SaveCalls-before.SaveCalls) / seconds}
	earlier := make(map[string][]uint64)
	for stage, took := range before.Latency.Stages() {
		earlier[stage] = took.Buckets[:]
	}
	for stage, took := range st.Latency.Stages() {
		for i := range took.Buckets {
			took.Buckets[i] -= earlier[stage][i]
		}
		if slices.Max(took.Buckets[:]) > 0 {
			s.median[stage], s.p99[stage] = quantile(0.5, took.Buckets[:], took.Limit), quantile(0.99, took.Buckets[:], took.Limit)
		}
	}
	old := make(map[raft.GroupID]*server.GroupStatus)
	for i := range before.Groups {
		old[before.Groups[i].Group] = &before.Groups[i]
	}
	members := make(map[raft.GroupID][]health.Member)
	for _, g := range verdict.Groups {
		members[g.Group] = g.Members
	}
	for i := range st.Groups {
		if g := &st.Groups[i]; old[g.Group] != nil {
			s.groups = append(s.groups, newGroupSample(g, old[g.Group], members[g.Group], seconds))
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	s.afterGap = len(h.samples) == 0 || seconds > gapIntervals*sampleInterval.Seconds()
	h.samples = append(slices.DeleteFunc(h.samples, func(o sample) bool { return at.Sub(o.at) > sampleSpan }), s)
}

func newGroupSample(g, old *server.GroupStatus, members []health.Member, seconds float64) groupSample {
	reads := func(r server.ReadCounts) uint64 { return r.Linearizable + r.Lease + r.Bounded + r.Stale }
	rate := func(now, then uint64) float32 { return float32(float64(max(now, then)-then) / seconds) }
	s := groupSample{
		group: g.Group, commands: rate(g.NewCommands, old.NewCommands), queries: rate(reads(g.Reads), reads(old.Reads)),
		unexecuted: float32(entriesBehind(g, g.Commit, g.Applied)),
	}
	for _, m := range members {
		if m.Behind != nil {
			s.followers = append(s.followers, followerSample{m.ID, float32(*m.Behind)})
		}
	}
	return s
}

// quantile estimates a quantile of a histogram that is not empty, in seconds. Like Prometheus, it interpolates within a
// bucket. If the quantile is in the last, unbounded bucket, it returns the highest finite limit.
func quantile(q float64, buckets []uint64, limit func(bucket int) (time.Duration, bool)) float64 {
	rank := 0.0
	for _, n := range buckets {
		rank += q * float64(n)
	}
	lower := 0.0
	for i, n := range buckets {
		upper, limited := limit(i)
		if !limited {
			break
		}
		if n > 0 && rank <= float64(n) {
			return lower + (upper.Seconds()-lower)*rank/float64(n)
		}
		lower, rank = upper.Seconds(), rank-float64(n)
	}
	return lower
}

// point is a sample in the form that /samples returns. Each map holds the lines of one plot.
type point struct {
	Time                         time.Time
	AfterGap                     bool
	Median, P99, Throughput, Lag map[string]float64
}

// points returns the samples of a group that are newer than after, the oldest first.
func (h *sampleHistory) points(group raft.GroupID, after time.Time) (points []point) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.samples {
		i := slices.IndexFunc(s.groups, func(g groupSample) bool { return g.group == group })
		if i < 0 || !s.at.After(after) {
			continue
		}
		g := s.groups[i]
		lag := map[string]float64{"unexecuted": float64(g.unexecuted)}
		for _, f := range g.followers {
			name := fmt.Sprintf("server_%d", f.id)
			lag[name] = max(lag[name], float64(f.behind))
		}
		points = append(points, point{
			Time: s.at, AfterGap: s.afterGap, Median: s.median, P99: s.p99, Lag: lag,
			Throughput: map[string]float64{"commands": float64(g.commands), "queries": float64(g.queries), "syncs": s.syncs},
		})
	}
	return points
}
