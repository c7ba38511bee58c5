package engine

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// logSlackBytes is how much each log may hold beyond the budget. It is needed because the budget never compacts small logs.
const logSlackBytes = 1024

// chooseTightBudget gives a small log budget to most servers that run several groups alone. The budget then asks idle
// groups to delete their whole log, although no other server has the state. It must run after chooseOperator.
func (p *Plan) chooseTightBudget(r *rand.Rand) {
	if p.Servers == 1 && p.Spares == 0 && p.Groups > 1 && r.IntN(4) > 0 {
		p.SnapshotLogBytes, p.SnapshotKeepBytes = 1200, 1
	}
}

// checkCompaction checks that a replica has not compacted its log further than its newest snapshot allows.
func (o *groupOracle) checkCompaction(r *replica, through raft.Index) {
	w, h := o.world, r.host
	// A replica may compact up to its newest snapshot only to meet the log budget that several groups share, and only if
	// other servers have the state.
	needsTwo := !r.syncs && (w.plan.Groups == 1 || len(w.hosts) == 1)
	if h.witness { // A witness verifies its newest snapshot instead.
		w.countSituation(sawWitnessCompaction)
		needsTwo = false
	}
	if newest := r.log.durable.snapshot.Index; through > newest || through == newest && needsTwo {
		w.fail(checkCompact, "server %v group %d compacts its log through %d, but its newest snapshot is at %d", h, o.group, through, newest)
	}
}

// checkLogBudgets waits until the logs of each server fit their budget, and no snapshot is overdue.
func (w *world) checkLogBudgets() {
	w.waitFor(convergenceTimeout, checkSnapshotDue, w.overdueSnapshot)
	if w.plan.Groups > 1 {
		w.waitFor(convergenceTimeout, checkLogBudget, w.exceededLogBudget)
	}
}

// overdueSnapshot names a replica with too many entries after its snapshot pointer, or returns "". It counts the entries of
// all process runs.
func (w *world) overdueSnapshot() string {
	most := max(w.plan.SnapshotLogBytes, w.plan.SnapshotKeepBytes)*5/4 + logSlackBytes
	for _, h := range w.hosts {
		if !h.up || !h.hasIntactStore() || h.snapshotCorrupted || h.witness {
			continue
		}
		for g, r := range h.replicas {
			if !w.canCompact(g, r) {
				continue
			}
			st := r.core.Status()
			if bytes := r.logBytes(st.Snapshot+1, st.Next); bytes > most {
				return sprintf("server %v group %d has %d bytes after its snapshot, but its settings allow %d", h, r.group, bytes, most)
			}
		}
	}
	return ""
}

// canCompact reports whether nothing excuses a long log of a server's replica with the number g.
func (w *world) canCompact(g int, r *replica) bool {
	return w.isMember(g, r.host) && r.core.Err() == nil && r.core.CheckServable(math.MaxInt64) == nil && !r.snapshotFailed
}

// exceededLogBudget names a server whose logs are too large, or returns "".
func (w *world) exceededLogBudget() string {
	for _, h := range w.hosts {
		if !h.up || !h.hasIntactStore() || h.snapshotCorrupted {
			continue
		}
		most := (w.plan.SnapshotLogBytes + w.plan.SnapshotKeepBytes) * 5 / 4 // allow 25% extra, because servers only estimate the sizes
		if slices.ContainsFunc(h.replicas, func(r *replica) bool { return r.syncs }) {
			most *= 2 // a snapshot taken on demand delays compaction for a while
		}
		var bytes int64
		for g, r := range h.replicas {
			if st := r.core.Status(); w.canCompact(g, r) {
				bytes, most = bytes+r.logBytes(st.First, st.Next), most+logSlackBytes
			}
		}
		if bytes > most {
			return sprintf("the logs of server %v have %d bytes, but their budget allows %d", h, bytes, most)
		}
	}
	return ""
}

// logBytes returns the size of the stored entries in the range [first, next).
func (r *replica) logBytes(first, next raft.Index) (bytes int64) {
	blocks, err := r.host.store.log().Blocks(r.group, first, next, math.MaxInt32)
	if err != nil {
		return 0 // the log is empty, or was just compacted
	}
	for _, b := range blocks {
		bytes += int64(b.Size())
	}
	return bytes
}
