package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// withLog adds a log of 100 entries of 10 bytes to f. The replica retains 20 entries, and 30 more for a member that lags.
func (f retentionFacts) withLog() retentionFacts {
	f.first, f.keepBytes, f.lagBytes = 1, 200, 300
	for index := raft.Index(1); index <= 100; index++ {
		f.sizes.marks = append(f.sizes.marks, logMark{index: index, bytes: f.sizes.totalBytes})
		f.sizes.totalBytes += 10
	}
	if f.neededFrom == 0 {
		f.neededFrom = 101
	}
	return f
}

func TestCompactionPlanKeepsTheEntriesThatAreNeeded(t *testing.T) {
	type facts = retentionFacts
	low, full := persistentlog.SpaceState{Low: true}, persistentlog.SpaceState{Low: true, Full: true}
	for _, c := range []struct {
		name  string
		facts facts
		limit raft.Index // after a snapshot at 80
	}{
		{"the configured size stays", facts{}, 60},
		{"a member that merely lags gets no extra log", facts{neededFrom: 41}, 60},
		{"a member that catches up does", facts{neededFrom: 41, catchingUp: true}, 40},
		{"with snapshots on demand every member does", facts{neededFrom: 41, onDemand: true}, 40},
		{"the extra log is limited", facts{neededFrom: 11, catchingUp: true}, 30},
		{"a member that needs less does not shorten the log", facts{neededFrom: 71, catchingUp: true}, 60},
		{"a backup holds everything", facts{held: true, overBudget: 70, unreadable: 70}, 0},
		{"low space keeps only what members need", facts{space: low, neededFrom: 71, held: true}, 70},
		{"low space ends the extra log", facts{space: low, neededFrom: 41, catchingUp: true}, 60},
		{"low space keeps it with snapshots on demand", facts{space: low, neededFrom: 41, onDemand: true}, 40},
		{"a full disk keeps nothing", facts{space: full, neededFrom: 41, onDemand: true, held: true}, 80},
		{"the budget overrides the configured size", facts{overBudget: 75}, 75},
		{"the budget stops at the snapshot", facts{overBudget: 95}, 80},
		{"the budget waits for members", facts{overBudget: 75, neededFrom: 66}, 65},
		{"an overdrawn budget does not wait", facts{overBudget: 75, overdrawn: true, neededFrom: 66, onDemand: true}, 75},
		{"it still waits for a member that catches up", facts{overBudget: 75, overdrawn: true, neededFrom: 66, catchingUp: true}, 65},
		{"unreadable entries are useless to members", facts{unreadable: 70, neededFrom: 41, catchingUp: true}, 70},
		{"unreadable entries go beyond an overdrawn budget", facts{unreadable: 70, overBudget: 65, overdrawn: true}, 70},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, kind := range []compactionKind{compactToFallback, compactSynced, compactWitness} {
				require.Equal(t, c.limit, planCompaction(kind, 80, c.facts.withLog()).limit, "kind %d", kind)
			}
		})
	}
}

func TestCompactionPlanKeepsTheSnapshotsThatAreNeeded(t *testing.T) {
	type facts = retentionFacts
	file := raft.SnapshotMeta{Group: 1, Index: 80, Term: 2, Size: 50}
	point, low := file.AsSyncPoint(), persistentlog.SpaceState{Low: true}
	offered := []raft.Index{30}
	bases := basePolicy{keepBytes: 200, first: 1, sizes: logSizeIndex{marks: facts{}.withLog().sizes.marks}}
	for _, c := range []struct {
		name  string
		kind  compactionKind
		facts facts
		want  compaction
	}{
		{
			"offers and bases for backups stay", compactToFallback,
			facts{offered: offered},
			compaction{limit: 60, newest: 80, offered: offered, bases: bases},
		},
		{
			"low space keeps no bases", compactToFallback,
			facts{space: low, neededFrom: 71},
			compaction{limit: 70, newest: 80},
		},
		{
			"an idle group keeps one snapshot and its offers", compactToNewest,
			facts{pointer: file, offered: offered},
			compaction{limit: 80, only: file, oldestKept: 80, offered: offered},
		},
		{
			"a file on demand keeps offers", compactSynced,
			facts{pointer: file, offered: offered},
			compaction{limit: 60, synced: file, offered: offered},
		},
		{
			"a sync point keeps no offers, and is never passed", compactSynced,
			facts{pointer: point, offered: offered, space: low},
			compaction{limit: 80, synced: point},
		},
		{
			"a witness keeps its previous snapshot", compactWitness,
			facts{pointer: file, fallback: 70, offered: offered},
			compaction{limit: 60, only: file, oldestKept: 70, offered: offered},
		},
		{
			"a restarted witness keeps those that its log follows", compactWitness,
			facts{pointer: file, compacted: 65},
			compaction{limit: 60, only: file, oldestKept: 65},
		},
		{
			"a witness never passes its snapshot", compactWitness,
			facts{pointer: file, fallback: 70, space: low},
			compaction{limit: 80, only: file, oldestKept: 80},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := c.facts.withLog()
			plan := planCompaction(c.kind, 80, f)
			clear(f.sizes.marks) // Later turns change the marks while the job runs.
			require.Equal(t, c.want, plan)
		})
	}
}
