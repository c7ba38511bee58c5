package oarlock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLateQueryOfAFinishedReadRunsNoOtherCallback(t *testing.T) {
	var reads localReads[int]
	var keys []readKey
	for call := range 50 {
		var seen []int
		r := &localRead[int]{read: func(state int) error {
			seen = append(seen, state)
			return nil
		}}
		reads.add(r)
		keys = append(keys, r.key)
		for state, key := range keys {
			local, err := reads.answer(key[:], state, nil)
			require.NoError(t, err)
			require.True(t, local)
		}
		require.Equal(t, []int{call}, seen)
		reads.remove(r)
	}
	require.Empty(t, reads.pending)
}
