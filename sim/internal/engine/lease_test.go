package engine

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Leases are safe only while the clocks stay within the drift bound. This test exceeds the bound without telling the
// checks, and expects a broken rule. That proves that the checks cover leases, and that runs reach the critical timing.
func TestClockDriftAboveTheConfiguredBoundBreaksLeases(t *testing.T) {
	tried := 0
	for seed := uint64(1); tried < 200; seed++ {
		p := newFastPlan(seed)
		if !p.Drifts {
			continue
		}
		tried++
		p.Drifts = false // The checks now wrongly assume that the clocks stay within the bound.
		if r := Run(p, RunOptions{}); r.Failure != nil {
			require.True(t, slices.Contains([]int{checkLinearizable.number, checkFreshRead.number, checkLease.number}, r.Failure.Check), "seed %d: %v", seed, r.Failure)
			t.Logf("plan %d of this kind, of seed %d: %v", tried, seed, r.Failure)
			return
		}
	}
	t.Fatalf("%d plans have clocks that differ by more than was said, and no lease was broken", tried)
}
