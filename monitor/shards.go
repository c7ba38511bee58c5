package monitor

import (
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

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
	return work{g.NewCommands, g.Reads.Linearizable + g.Reads.Lease + g.Reads.Bounded + g.Reads.Stale}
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
func (s metricSink) collectShards(state *catalog.State, verdict *health.ShardVerdict, self catalog.Store, shards []server.GroupStatus, done map[string]work) {
	stages, states := make(map[string]map[health.Stage]int), make(map[string]map[health.State]int)
	for _, r := range state.Groups {
		if stages[r.Kind] == nil {
			stages[r.Kind], states[r.Kind] = make(map[health.Stage]int), make(map[health.State]int)
		}
		stages[r.Kind][verdict.StageOf(state, r)]++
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
