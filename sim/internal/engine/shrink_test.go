package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Every message takes longer than the election timeout, so the run fails whatever else happens. Shrinking can therefore
// remove everything else.
func TestShrinkingRemovesIrrelevantFaultsCallsAndServers(t *testing.T) {
	p := newFastPlan(3)
	p.Lossy, p.Servers, p.DelayMax = false, 5, 40*p.ElectionTimeoutMax
	r := Run(p, RunOptions{})
	require.NotNil(t, r.Failure)
	require.Equal(t, checkLeaderElected.number, r.Failure.Check, "%v", r.Failure)
	small, result := Shrink(p, r, 60)
	require.Equal(t, checkLeaderElected.number, result.Failure.Check)
	require.Empty(t, small.Faults)
	require.Empty(t, small.Calls)
	require.Equal(t, 2, small.Servers)
	again := Run(small, RunOptions{})
	require.Equal(t, result.Digest, again.Digest, "what was shrunk can be run again")
}

func TestEveryRuleHasAUniqueNumber(t *testing.T) {
	seen := map[int]string{}
	EachCheck(func(number int, name string) {
		require.Empty(t, seen[number], "%d", number)
		require.NotEmpty(t, name)
		seen[number] = name
	})
	require.Greater(t, len(seen), 30)
	for k := range faultKinds {
		require.NotEmpty(t, k.String())
	}
	for k, name := range situationNames {
		require.NotEmpty(t, name, "%d", k)
	}
}

// The linearizability check must work without the oracle's execution order. A read that returns a value that was
// overwritten before the read began is illegal. The same read is legal if the write was still in progress.
func TestLinearizabilityCheckFindsAStaleRead(t *testing.T) {
	for _, c := range []struct {
		name                 string
		returned, executedAt time.Duration // executedAt is 0 if the time of execution is unknown
		broken               bool
	}{
		{"a read after the write", 20, 0, true},
		{"a read after the write, with its moment", 20, 15, true},
		{"a read beside the write", 50, 0, false},
		{"a read beside the write, and before its moment", 50, 35, false},
		// Clients cannot observe the time of execution.
		{"a read beside the write, which was executed before", 50, 20, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(newFastPlan(1))
			set := w.newOp(CallSet, 1, w.oracle.groups[0])
			set.ended, set.invoked, set.returned, set.result = true, 10, c.returned, make([]byte, 12)
			if c.executedAt != 0 {
				set.changeNumber, set.executedAt = 1, c.executedAt
			}
			read := w.newOp(CallRead, 1, w.oracle.groups[0])
			read.ended, read.invoked, read.returned, read.result = true, 30, 40, make([]byte, 12)
			w.checkHistories()
			require.Equal(t, c.broken, w.failure != nil)
		})
	}
}
