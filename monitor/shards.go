package monitor

import (
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// countShards counts the shards by health, according to the catalog and to this server's replicas.
func countShards(state *catalog.State, self catalog.Store, local []server.GroupStatus) (c health.ShardCounts) {
	defective := make(map[raft.GroupID]bool)
	for i := range local {
		g := &local[i]
		if is := health.ShardState(g, self, state.Record(g.Group)); is == health.StateStopped || is == health.StateProblem {
			defective[g.Group] = true
		}
	}
	for _, r := range state.Groups {
		if r.Phase != catalog.Active && r.Phase != catalog.Recovering {
			continue
		}
		c.Add(r)
		if health.StageOf(state, r) == health.StageUnavailable {
			c.Stopped++
		} else if defective[r.ID] || slices.ContainsFunc(r.Members, func(m catalog.Store) bool { return !health.IsUp(state, m) }) {
			c.Degraded++
		}
	}
	return c
}

func storeOf(st *server.Status) catalog.Store {
	return catalog.Store{Server: st.Identity.Server, ID: st.Identity.Store}
}

// firstFrom returns the position of the first group whose id is at least id.
func firstFrom(groups []server.GroupStatus, id raft.GroupID) int {
	if at := slices.IndexFunc(groups, func(g server.GroupStatus) bool { return g.Group >= id }); at >= 0 {
		return at
	}
	return len(groups)
}

// work counts commands and queries.
type work struct{ commands, reads uint64 }

func workOf(g *server.GroupStatus) work {
	return work{g.Commands, g.Reads.Linearizable + g.Reads.Lease + g.Reads.Bounded + g.Reads.Stale}
}

// shardWork accumulates the command and query counts of this server's shards. Simply adding up the current replicas'
// counters would make the total drop when a replica leaves, which Prometheus treats as a restart.
type shardWork struct {
	mu     sync.Mutex // held while a status is read and added, so that statuses are added in order
	last   map[raft.GroupID]work
	byKind map[string]work
}

func (w *shardWork) add(state *catalog.State, shards []server.GroupStatus) {
	if w.byKind == nil {
		w.byKind = make(map[string]work)
	}
	last := w.last
	w.last = make(map[raft.GroupID]work, len(shards))
	for i := range shards {
		id, now := shards[i].Group, workOf(&shards[i])
		r := state.Record(id)
		if r == nil {
			continue
		}
		before, sum := last[id], w.byKind[r.Kind]
		// Count from zero if the counters have dropped: the replica has left this server and returned.
		if now.commands < before.commands || now.reads < before.reads {
			before = work{}
		}
		w.last[id], w.byKind[r.Kind] = now, work{sum.commands + now.commands - before.commands, sum.reads + now.reads - before.reads}
	}
}

// collectShards sends the totals for each kind of shard. There is no label for the set, because there may be thousands
// of sets.
func (s metricSink) collectShards(state *catalog.State, self catalog.Store, shards []server.GroupStatus, done map[string]work) {
	stages, states := make(map[string]map[health.Stage]int), make(map[string]map[health.State]int)
	for _, r := range state.Groups {
		if stages[r.Kind] == nil {
			stages[r.Kind], states[r.Kind] = make(map[health.Stage]int), make(map[health.State]int)
		}
		stages[r.Kind][health.StageOf(state, r)]++
	}
	for i := range shards {
		if r := state.Record(shards[i].Group); r != nil {
			states[r.Kind][health.ShardState(&shards[i], self, r)]++
		}
	}
	for kind := range stages {
		for _, stage := range health.Stages {
			s.send(shardCount, float64(stages[kind][stage]), kind, string(stage))
		}
		for _, is := range health.ShardStates {
			s.send(shardReplicas, float64(states[kind][is]), kind, string(is))
		}
		s.send(shardCommands, float64(done[kind].commands), kind)
		s.send(shardReads, float64(done[kind].reads), kind)
	}
	servers := map[string]int{"up": 0, "draining": 0, "down": 0}
	for _, v := range state.Servers {
		switch {
		case v.Down:
			servers["down"]++
		case v.Draining:
			servers["draining"]++
		default:
			servers["up"]++
		}
	}
	for is, n := range servers {
		s.send(shardServers, float64(n), is)
	}
}

// These limit the shards and the problems that one response of /shards lists.
const (
	mapShardsMax   = 256
	mapProblemsMax = 20
)

// The characters that represent a replica's state in mapRow.Marks.
const (
	markNone     = '.'
	markFollower = 'f'
	markLeader   = 'l'
	markArriving = 'a'
	markLeaving  = 'e'
	markProblem  = 'p'
)

// shardMap is the response of /shards: a grid of servers and shards. The shards of all sets are split into parts of at
// most mapShardsMax, and each response shows one part.
type shardMap struct {
	Sets     int
	Paused   bool
	Stages   map[health.Stage]int
	Servers  []mapRow
	Parts    []string // the label of each part, which names its first and last shard
	Part     int
	Shards   []string // the names of the shards in the part being shown
	Problems []string // the shard problems that this server knows of, including those in other parts

	UnknownLeaders int // the active shards whose leader this server does not know, and which no row counts
}

type mapRow struct {
	health.ServerShards
	Marks string // one character, such as markLeader, for each entry of shardMap.Shards
}

func (h *handler) serveShards(w http.ResponseWriter, r *http.Request) {
	state := health.Catalog(h.server)
	if state == nil {
		http.Error(w, "this server has no catalog of shards", http.StatusNotFound)
		return
	}
	part, _ := strconv.Atoi(r.FormValue("part")) // Ignore the error: text that is not a number selects the first part.
	st := h.server.StatusFrom(catalog.Group+1, math.MaxInt)
	m := mapper{state: state, self: storeOf(&st), local: make(map[raft.GroupID]*server.GroupStatus, len(st.Groups))}
	for i := range st.Groups {
		m.local[st.Groups[i].Group] = &st.Groups[i]
	}
	h.censor().writeJSON(w, m.draw(part))
}

// mapper builds a shardMap from the catalog and from this server's replicas. It asks no other server.
type mapper struct {
	state *catalog.State
	self  catalog.Store
	local map[raft.GroupID]*server.GroupStatus
}

func shardName(r *catalog.Record) string { return fmt.Sprintf("%s/%d", r.Set, r.Shard) }

func (m mapper) draw(part int) shardMap {
	view := shardMap{Sets: len(m.state.Sets), Paused: m.state.Paused, Stages: make(map[health.Stage]int)}
	for _, r := range m.state.Groups {
		view.Stages[health.StageOf(m.state, r)]++
		if r.Phase == catalog.Active && m.leader(r) == 0 {
			view.UnknownLeaders++
		}
	}
	var all []*catalog.Record
	for _, set := range m.state.Sets {
		for _, id := range set.Groups {
			all = append(all, m.state.Record(id))
		}
	}
	parts := slices.Collect(slices.Chunk(all, mapShardsMax))
	for _, records := range parts {
		view.Parts = append(view.Parts, m.describePart(records, &view.Problems))
	}
	if more := len(view.Problems) - mapProblemsMax; more > 0 {
		view.Problems = append(view.Problems[:mapProblemsMax], fmt.Sprintf("%d more shards have problems", more))
	}
	var shown []*catalog.Record
	if len(parts) > 0 {
		view.Part = min(max(part, 0), len(parts)-1)
		shown = parts[view.Part]
	}
	for _, r := range shown {
		view.Shards = append(view.Shards, fmt.Sprintf("%s, group %d", shardName(r), r.ID))
	}
	for _, totals := range health.CountShards(m.state, m.leader) {
		var marks strings.Builder
		for _, r := range shown {
			marks.WriteByte(m.mark(r, m.state.Server(totals.ID).Store))
		}
		view.Servers = append(view.Servers, mapRow{totals, marks.String()})
	}
	return view
}

// describePart returns the label for one part of the shard map, and appends the problems of its shards to problems.
func (m mapper) describePart(records []*catalog.Record, problems *[]string) string {
	name, before := shardName(records[0])+" to "+shardName(records[len(records)-1]), len(*problems)
	for _, r := range records {
		if problem := m.problem(r); problem != "" {
			*problems = append(*problems, fmt.Sprintf("shard %s (group %d) %s", shardName(r), r.ID, problem))
		}
	}
	if n := len(*problems) - before; n > 0 {
		name += fmt.Sprintf(" (%d with problems)", n)
	}
	return name
}

func (m mapper) problem(r *catalog.Record) string {
	if r.Phase == catalog.Recovering {
		return "is stopped until its recovery has ended"
	}
	if health.StageOf(m.state, r) == health.StageUnavailable {
		return "is stopped: no majority of its servers is up"
	}
	return m.localProblem(r)
}

func (m mapper) localProblem(r *catalog.Record) string {
	g := m.local[r.ID]
	if g == nil {
		return ""
	}
	return map[health.State]string{
		health.StateStopped:  "has stopped on this server",
		health.StateProblem:  "has a problem on this server",
		health.StateNoLeader: "knows no leader on this server",
	}[health.ShardState(g, m.self, r)]
}

// leader returns a shard's leader, as this server's replica knows it. Without a working local replica, it returns the
// preferred leader if that server is a member and is up, and otherwise 0.
func (m mapper) leader(r *catalog.Record) raft.ServerID {
	if g := m.local[r.ID]; g != nil && g.Fenced == nil && slices.Contains(r.Members, m.self) {
		return g.Leader
	}
	if s := m.state.Server(r.Leader); s != nil && !s.Down && slices.Contains(r.Members, s.Store) {
		return r.Leader
	}
	return 0
}

func (m mapper) mark(r *catalog.Record, store catalog.Store) byte {
	switch {
	case !slices.Contains(r.Holders, store):
		return markNone
	case !slices.Contains(r.Wanted, store.Server):
		return markLeaving
	case r.Phase != catalog.Active || !slices.Contains(r.Members, store):
		return markArriving
	case !health.IsUp(m.state, store), store == m.self && m.localProblem(r) != "":
		return markProblem
	case m.leader(r) == store.Server:
		return markLeader
	}
	return markFollower
}
