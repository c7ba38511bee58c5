package monitor

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
)

// These limit the shards and the problems that one response of /shards lists, and the shards that the verdict names.
const (
	mapShardsMax   = 256
	mapProblemsMax = 20
	shardsNamedMax = 5
)

// The characters that represent a replica's state in mapRow.Marks.
const (
	markNone     = '.'
	markFollower = 'f'
	markLeader   = 'l'
	markArriving = 'a'
	markLeaving  = 'e'
	markProblem  = 'p'
	markNoLeader = 'n'
	markSilent   = 's'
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
	Problems []string // the problems of all shards, including those in other parts

	UnknownLeaders int // the active shards without a known leader, which no row counts
}

type mapRow struct {
	health.ServerShards
	Silent bool   // the server does not answer. Down is set too if it is known to be down
	Marks  string // one character, such as markLeader, for each entry of shardMap.Shards
}

func (h *handler) serveShards(w http.ResponseWriter, r *http.Request) {
	view, err := h.judge.view(r.Context())
	if err != nil {
		http.Error(w, "no verdict: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	if view.shards == nil {
		http.Error(w, "this server has no catalog of shards", http.StatusNotFound)
		return
	}
	part, _ := strconv.Atoi(r.FormValue("part")) // Ignore the error: text that is not a number selects the first part.
	h.censor().writeJSON(w, view.drawShards(part))
}

func shardName(r *catalog.Record) string { return fmt.Sprintf("%s/%d", r.Set, r.Shard) }

// allShards returns the shards of all sets, in the order of the map.
func allShards(state *catalog.State) (all []*catalog.Record) {
	for _, set := range state.Sets {
		for _, id := range set.Groups {
			all = append(all, state.Record(id))
		}
	}
	return all
}

// nameStoppedShards returns a note for the verdict, unless all shards work.
func nameStoppedShards(v *health.ShardVerdict) []string {
	var names []string
	for _, r := range allShards(v.Catalog) {
		if f := v.Findings[r.ID]; f.Stopped || f.Leaderless {
			names = append(names, shardName(r))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"these shards accept no writes from here: " + joinNames(names, shardsNamedMax)}
}

func joinNames(names []string, limit int) string {
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}

func (v clusterView) drawShards(part int) shardMap {
	state, findings := v.shards.Catalog, v.shards.Findings
	m := shardMap{Sets: len(state.Sets), Paused: state.Paused, Stages: make(map[health.Stage]int), Problems: listShardProblems(v.shards)}
	for _, r := range state.Groups {
		m.Stages[v.shards.StageOf(state, r)]++
		if r.Phase == catalog.Active && findings[r.ID].Leader == 0 {
			m.UnknownLeaders++
		}
	}
	parts := slices.Collect(slices.Chunk(allShards(state), mapShardsMax))
	for _, records := range parts {
		name := shardName(records[0]) + " to " + shardName(records[len(records)-1])
		if n := len(slices.DeleteFunc(slices.Clone(records), func(r *catalog.Record) bool { return len(findings[r.ID].Notes) == 0 })); n > 0 {
			name += fmt.Sprintf(" (%d with problems)", n)
		}
		m.Parts = append(m.Parts, name)
	}
	var shown []*catalog.Record
	if len(parts) > 0 {
		m.Part = min(max(part, 0), len(parts)-1)
		shown = parts[m.Part]
	}
	for _, r := range shown {
		m.Shards = append(m.Shards, fmt.Sprintf("%s, group %d", shardName(r), r.ID))
	}
	for _, totals := range health.CountShards(state, func(r *catalog.Record) raft.ServerID { return findings[r.ID].Leader }) {
		var marks strings.Builder
		for _, r := range shown {
			marks.WriteByte(v.mark(r, state.Server(totals.ID).Store))
		}
		totals.Down = v.silent[totals.ID] && v.IsDown(totals.ID) // The catalog's mark is late, and needs a majority.
		m.Servers = append(m.Servers, mapRow{totals, v.silent[totals.ID], marks.String()})
	}
	return m
}

// listShardProblems returns a sentence for each problem, with the shards that have it. Those that accept no writes come first.
func listShardProblems(v *health.ShardVerdict) (problems []string) {
	var texts []string
	names := make(map[string][]string)
	add := func(name string, f health.ShardFinding) {
		text := strings.Join(f.Notes, "; ")
		switch {
		case f.Stopped:
			text = "stopped: " + text
		case f.Leaderless:
			text = "not available from here: " + text
		case text == "":
			return
		default:
			text = "degraded: " + text
		}
		if names[text] == nil {
			texts = append(texts, text)
		}
		names[text] = append(names[text], name)
	}
	for _, r := range allShards(v.Catalog) {
		add(shardName(r), v.Findings[r.ID])
	}
	add("the catalog", v.Findings[catalog.Group])
	slices.SortFunc(texts, func(a, b string) int { return strings.Compare(b, a) }) // The first words sort from bad to mild.
	for _, text := range texts[:min(len(texts), mapProblemsMax)] {
		problems = append(problems, joinNames(names[text], mapProblemsMax)+": "+text)
	}
	if more := len(texts) - mapProblemsMax; more > 0 {
		problems = append(problems, fmt.Sprintf("%d more problems are not listed; see `oarlock status`", more))
	}
	return problems
}

var stateMarks = map[health.State]byte{health.StateSilent: markSilent, health.StateNoLeader: markNoLeader, health.StateProblem: markProblem}

func (v clusterView) mark(r *catalog.Record, store catalog.Store) byte {
	switch f := v.shards.Findings[r.ID]; {
	case !slices.Contains(r.Holders, store):
		return markNone
	case v.silent[store.Server]:
		return markSilent
	case !slices.Contains(r.Wanted, store.Server):
		return markLeaving
	case r.Phase != catalog.Active || !slices.Contains(r.Members, store):
		return markArriving
	case f.Leader == store.Server && f.Replicas[store.Server] == "":
		return markLeader
	default:
		return cmp.Or(stateMarks[f.Replicas[store.Server]], markFollower)
	}
}
