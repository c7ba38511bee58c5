package server

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A state machine that was slow has several jobs before it when the leader's snapshot takes the place of the log. The
// first of them finds its entries gone, and those behind it held theirs in memory.
func TestEntriesBehindThoseThatASnapshotCoversWaitForItsRestore(t *testing.T) {
	for _, gap := range []bool{false, true} {
		a := newApplier(1, nothing{})
		a.gap = gap
		j := &applyJob{a: a, from: 7, to: 10, blocks: []chained{{block: received(7, 2, 3, 0)}}}
		require.True(t, j.Step())
		require.Equal(t, gap, j.gone)
		require.Equal(t, gap, j.err == nil, "only an installed snapshot explains that entries are missing")
	}
}
