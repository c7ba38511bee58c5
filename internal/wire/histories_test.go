package wire

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/raft"
)

func TestHistoryIsChosenExactlyIfItOutnumbersAllOthers(t *testing.T) {
	names := []string{"a", "b", "c"}
	rapid.Check(t, func(t *rapid.T) {
		reported := rapid.SliceOfN(rapid.SampledFrom(append(names, "")), 0, 9).Draw(t, "histories")
		histories, servers := make(map[raft.ServerID]string), make(map[string][]int)
		for i, history := range reported {
			histories[raft.ServerID(i+1)], servers[history] = history, append(servers[history], i+1)
		}
		winner := slices.IndexFunc(names, func(name string) bool {
			return len(servers[name]) > len(reported)-len(servers[""])-len(servers[name])
		})
		chosen, err := ChooseHistory(histories)
		if winner >= 0 {
			require.NoError(t, err)
			require.Equal(t, names[winner], chosen)
			return
		}
		require.Empty(t, chosen)
		if len(servers[""]) == len(reported) {
			require.NoError(t, err)
			return
		}
		require.ErrorIs(t, err, ErrCluster)
		for _, name := range names {
			if len(servers[name]) > 0 {
				require.ErrorContains(t, err, fmt.Sprint(servers[name]))
			}
		}
	})
}
