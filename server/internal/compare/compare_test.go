package compare

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestDiscardedStateIsGoneOnceAllMembersHaveAgreed(t *testing.T) {
	var f Findings
	m := raft.Membership{Voters: []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}}}
	suspectAfter := func(index, replayFrom raft.Index, hashes ...uint64) bool {
		check := wire.CheckRequest{Index: index}
		for i, hash := range hashes {
			check.Reports = append(check.Reports, wire.CheckReport{Replica: ReplicaOf(m.Voters[i]), Hashed: true, StateHash: hash, ReplayFrom: replayFrom})
		}
		f.Compare(&check)
		return f.MayHaveDiscardedState(ReplicaOf(m.Voters[0]), m)
	}
	require.False(t, suspectAfter(5, 0, 7, 7, 7))
	require.True(t, suspectAfter(10, 10, 7, 7), "the absent member may have the chosen state")
	require.True(t, suspectAfter(11, 10, 7, 8, 8))
	require.False(t, suspectAfter(12, 10, 8, 8, 8))
	require.False(t, suspectAfter(20, 10, 9, 8, 8), "a later difference is an ordinary one")
	require.True(t, suspectAfter(30, 30, 9, 8, 8))
}
