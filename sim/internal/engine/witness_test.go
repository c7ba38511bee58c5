package engine

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var witnessRuns = flag.Int("sim.witnesses", 10, "number of clusters with witnesses, from the seed -sim.from on")

// Only one seed in eight has witnesses by itself. With -sim.seed, the test prints the trace of that seed.
func TestWitnessesBreakNoRule(t *testing.T) {
	slowtest.Mark(t)
	seed, runs := *simFrom, *witnessRuns
	if *simSeed != 0 {
		seed, runs = *simSeed, 1
	}
	for ; runs > 0; seed++ {
		plan := NewPlan(seed)
		if !plan.allowsWitnesses() {
			continue
		}
		if !plan.hasWitnesses() {
			plan.chooseWitnesses(rand.New(rand.NewPCG(seed, 141)))
		}
		runs--
		r := Run(plan, RunOptions{Story: *simSeed != 0})
		fmt.Fprint(os.Stdout, r.Story)
		if r.Failure != nil {
			t.Errorf("seed %d: %v", seed, r.Failure)
		}
	}
}

// In this run, a witness of a cluster with another application sends messages to a full member.
func TestWitnessOfAnotherApplicationIsIgnored(t *testing.T) {
	slowtest.Mark(t)
	if r := Run(NewPlan(5444), RunOptions{}); r.Failure != nil {
		t.Error(r.Failure)
	}
}
