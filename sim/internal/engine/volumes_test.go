package engine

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

func TestOldCopiesLoseNoAcknowledgedWrite(t *testing.T) {
	slowtest.Mark(t)
	for k := range uint64(cmp.Or(*simRuns, 20)) {
		w := newWorld(NewPlan(*simFrom + k))
		w.runOldCopies()
		if w.failure != nil {
			t.Errorf("seed %d: %v", w.plan.Seed, w.failure)
		}
	}
}

// A follower has compared its log with a leader that never commits. The next leader has the other history, and appends after
// an entry that has left the follower's cache.
func TestAppendOfTheOtherHistoryIsNoticedWithoutTheCache(t *testing.T) {
	w := newWorld(NewPlan(7310421109))
	w.runRestoredVolumes()
	require.Nil(t, w.failure)
	require.NotZero(t, w.counts.situations[sawContradiction])
}

// The leader answers before it has committed, and then goes quiet.
func TestSuspendedReplicaAsksAQuietLeaderAgain(t *testing.T) {
	w := newWorld(NewPlan(8401181042))
	w.runRestoredVolumes()
	require.Nil(t, w.failure)
	require.NotZero(t, w.counts.situations[sawContradiction])
}

// In this seed, the majority's leader answers a dispute just before its first commit, and then goes quiet.
func TestAbandonedHistoryStopsEvenIfTheLeaderGoesQuiet(t *testing.T) {
	slowtest.Mark(t)
	require.Nil(t, Run(NewPlan(93812227701174), RunOptions{}).Failure)
}
