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

func TestDifferenceIsAcrossBuildsOnlyIfNoBuildHasDifferedFromItself(t *testing.T) {
	var f Findings
	var index raft.Index
	// Server 1 has the given state, and the others have state 7.
	compare := func(state uint64, quarantined bool, builds ...uint64) {
		index++
		check := wire.CheckRequest{Index: index}
		for i, build := range builds {
			replica := wire.CheckReplica{Server: raft.ServerID(i + 1)}
			check.Reports = append(check.Reports, wire.CheckReport{Replica: replica, Build: build, Declared: true, Hashed: true, StateHash: 7})
		}
		check.Reports[0].StateHash, check.Reports[0].Quarantined = state, quarantined
		f.Compare(&check)
		stored, err := wire.EncodeClientValue(f.CheckRecord) // Servers restart during a rollout.
		require.NoError(t, err)
		f = Findings{}
		require.NoError(t, wire.DecodeClientValue(stored, &f.CheckRecord))
	}
	acrossBuilds := func(quarantined bool, builds ...uint64) bool {
		compare(8, quarantined, builds...)
		return f.Differences(1)[0].AcrossBuilds
	}
	require.False(t, acrossBuilds(false, 1, 1, 1))
	require.False(t, acrossBuilds(false, 1, 2, 1))
	require.False(t, acrossBuilds(false, 1, 2, 2), "the difference is older than the rollout")

	compare(7, false, 2, 2, 2)
	require.True(t, acrossBuilds(false, 3, 2, 2))
	require.True(t, acrossBuilds(false, 3, 2, 2))
	require.False(t, acrossBuilds(false, 2, 2, 2))
	require.False(t, acrossBuilds(false, 2, 4, 4), "the difference has outlasted the way back")

	f = Findings{}
	require.False(t, acrossBuilds(true, 1, 2, 2), "an earlier check has found the difference within one build")
}
