package oarlock

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/typed"
)

func TestLateQueryOfAFinishedReadRunsNoOtherCallback(t *testing.T) {
	var reads localReads
	var keys []readKey
	states := make([]typed.State, 50)
	for call := range states {
		var seen []*typed.State
		r := &localRead{read: func(state *typed.State) error {
			seen = append(seen, state)
			return nil
		}}
		reads.add(r)
		keys = append(keys, r.key)
		for i, key := range keys {
			local, err := reads.answer(key[:], &states[i], nil)
			require.NoError(t, err)
			require.True(t, local)
		}
		require.Len(t, seen, 1)
		require.Same(t, &states[call], seen[0])
		reads.remove(r)
	}
	require.Empty(t, reads.pending)
}
