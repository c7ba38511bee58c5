package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// Few seeds stream by themselves, so this test makes the first ones do so.
func TestStreamsAreInterruptedDuringTheirSwitch(t *testing.T) {
	slowtest.Mark(t)
	var streams, resumed, runs int
	for seed := uint64(1); resumed < 3; seed++ {
		if seed > 200 {
			t.Fatalf("%d streams were installed, but only %d of them by a start", streams, resumed)
		}
		plan := newFastPlan(seed)
		plan.optIn(rand.New(rand.NewPCG(seed, 141)))
		if !plan.streams() {
			continue
		}
		sortBy(plan.Faults, func(f *Fault) time.Duration { return f.At })
		r := Run(plan, RunOptions{})
		if r.Failure != nil {
			t.Fatalf("seed %d: %v", seed, r.Failure)
		}
		runs++
		streams += int(r.counts.situations[sawStream])
		resumed += int(r.counts.situations[sawStreamResumed])
	}
	t.Logf("%d runs installed %d streams, %d of them at a start", runs, streams, resumed)
}
