package admin

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func resultsOf[T any](values ...T) (results []Result[T]) {
	for i, v := range values {
		results = append(results, Result[T]{Group: raft.GroupID(i + 1), Name: fmt.Sprint("group ", i+1), Value: v})
	}
	return results
}

func TestLevelIsDueOnlyIfEveryGroupCanReachIt(t *testing.T) {
	raised, due, blocked := wire.UpgradeStatus{Level: 2}, wire.UpgradeStatus{Level: 1, LevelDue: 2}, wire.UpgradeStatus{Level: 1}
	for want, groups := range map[[2]uint64][]wire.UpgradeStatus{{2, 0}: {raised, raised}, {1, 2}: {raised, due}, {1, 0}: {due, blocked}} {
		sum, err := SummarizeUpgrades(wire.UpgradeShow, resultsOf(groups...))
		require.NoError(t, err)
		require.Equal(t, want, [2]uint64{sum.Level, sum.LevelDue})
	}
}

func TestUpgradeSummaryShowsTheGroupThatIsBehind(t *testing.T) {
	done := wire.UpgradeStatus{Finalized: true, Held: true, Version: 2, VersionMax: 2}
	blocked := wire.UpgradeStatus{Finalized: true, Version: 1, VersionMax: 1, Blockers: []wire.UpgradeBlocker{{Server: 3, Reason: "is old"}}}
	sum, err := SummarizeUpgrades(wire.UpgradeShow, resultsOf(done, blocked, blocked))
	require.NoError(t, err)
	blocked.Blockers = []wire.UpgradeBlocker{{Server: 3, Reason: "group 2: is old"}}
	require.Equal(t, blocked, sum)

	for _, ready := range []bool{false, true} {
		sum, err = SummarizeUpgrades(wire.UpgradeShow, resultsOf(done, wire.UpgradeStatus{CanFinalize: ready}, wire.UpgradeStatus{CanFinalize: true}))
		require.NoError(t, err)
		require.Equal(t, wire.UpgradeStatus{Version: 2, VersionMax: 2, CanFinalize: ready}, sum)
	}
}

func TestUpgradeIsRefusedOnlyIfNoGroupCanHaveChanged(t *testing.T) {
	results := resultsOf(make([]wire.UpgradeStatus, 8)...)
	for i := range results {
		results[i].Err = wire.ErrUpgrade
	}
	for last, unknown := range map[error]bool{nil: true, wire.ErrUnknown: true, wire.ErrUpgrade: false} {
		results[7].Err = last
		_, err := SummarizeUpgrades(wire.UpgradeHold, results)
		require.ErrorIs(t, err, wire.ErrUpgrade)
		require.ErrorContains(t, err, "also failed in groups [6 7")
		require.Equal(t, unknown, errors.Is(err, wire.ErrUnknown), "the last group returned %v", last)
	}
}

func TestCheckSummaryKeepsTheWorstOutcomeAndEveryFailure(t *testing.T) {
	check := func(first, second wire.CheckOutcome) wire.CheckResult {
		return wire.CheckResult{Replicas: []wire.ReplicaCheck{{Server: 1, Outcome: first}, {Server: 2, Outcome: second}}}
	}
	results := resultsOf(check(wire.OutcomeAgrees, wire.OutcomeDiffers), check(wire.OutcomeNoAnswer, wire.OutcomeNoAnswer), wire.CheckResult{})
	results[2].Err = wire.ErrNoLeader
	sum, err := SummarizeChecks(results)
	require.ErrorIs(t, err, wire.ErrNoLeader)
	require.ErrorContains(t, err, "group 3: ")
	require.Equal(t, []wire.ReplicaCheck{
		{Server: 1, Outcome: wire.OutcomeNoAnswer, Reason: "group 2: no_answer"},
		{Server: 2, Outcome: wire.OutcomeDiffers, Reason: "group 1: differs"},
	}, sum.Replicas)
}

func TestCheckOfOnlySomeGroupsDoesNotAgree(t *testing.T) {
	equal := wire.CheckResult{Replicas: []wire.ReplicaCheck{{Server: 1, Outcome: wire.OutcomeAgrees}}}
	for _, failure := range []error{nil, wire.ErrNoLeader} {
		results := resultsOf(equal, equal)
		results[1].Err = failure
		sum, err := SummarizeChecks(results)
		require.ErrorIs(t, err, failure)
		require.Equal(t, failure == nil, sum.Agrees())
	}
}

func TestCheckThatFailsInEveryGroupDoesNotAgree(t *testing.T) {
	failed := Result[wire.CheckResult]{Err: wire.ErrNoLeader}
	for _, results := range [][]Result[wire.CheckResult]{{failed}, {failed, failed}} {
		sum, err := SummarizeChecks(results)
		require.ErrorIs(t, err, wire.ErrNoLeader)
		require.False(t, sum.Agrees())
	}
}

func TestCommandsAreAtomicOnlyIfTheyAreInEveryGroupWithASchema(t *testing.T) {
	on, plain := wire.UpgradeStatus{Atomic: wire.AtomicOn}, wire.UpgradeStatus{}
	waiting := wire.UpgradeStatus{Atomic: wire.AtomicOff, PendingItems: []wire.UpgradeChange{{Item: "a"}}, PendingCount: 1}
	sum, err := SummarizeUpgrades(wire.UpgradeShow, resultsOf(plain, on, plain))
	require.NoError(t, err)
	require.Equal(t, on, sum)
	sum, err = SummarizeUpgrades(wire.UpgradeShow, resultsOf(on, waiting, on))
	require.NoError(t, err)
	require.Equal(t, waiting, sum)
}
