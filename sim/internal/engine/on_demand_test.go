package engine

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var onDemandRuns = flag.Uint64("sim.ondemand", 6, "number of seeds, from -sim.from on, in which every state machine has snapshots on demand")

// Only one seed in eight opts in by itself. With -sim.seed, the test prints the trace of that seed.
func TestSnapshotsOnDemandBreakNoRule(t *testing.T) {
	slowtest.Mark(t)
	from, runs := *simFrom, *onDemandRuns
	if *simSeed != 0 {
		from, runs = *simSeed, 1
	}
	for seed := from; seed < from+runs; seed++ {
		plan := newFastPlan(seed)
		if plan.syncs == syncNever {
			plan.optIn(rand.New(rand.NewPCG(seed, 100)))
			sortBy(plan.Faults, func(f *Fault) time.Duration { return f.At })
		}
		r := Run(plan, RunOptions{Story: *simSeed != 0})
		fmt.Fprint(os.Stdout, r.Story)
		if r.Failure != nil {
			t.Errorf("seed %d: %v", seed, r.Failure)
		}
	}
}

// Shortly before the faults end, the leader fails to write a snapshot (3403), or removes one whose download has stalled (5688).
func TestMemberThatMissedItsSnapshotGetsTheNextOne(t *testing.T) {
	slowtest.Mark(t)
	for _, seed := range []uint64{3403, 5688} {
		if r := Run(newFastPlan(seed), RunOptions{}); r.Failure != nil {
			t.Errorf("seed %d: %v", seed, r.Failure)
		}
	}
}
