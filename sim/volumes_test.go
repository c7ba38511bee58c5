package sim

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestRestoredVolumesServeNoAbandonedHistory(t *testing.T) {
	slowtest.Mark(t)
	stops := 0
	for k := range uint64(cmp.Or(*simRuns, 30)) {
		w := newWorld(NewPlan(*simFrom + k))
		w.runRestoredVolumes()
		if w.failure != nil {
			t.Errorf("seed %d: %v", w.plan.Seed, w.failure)
		}
		stops += w.counts.situations[sawContradiction]
	}
	require.NotZero(t, stops)
}
