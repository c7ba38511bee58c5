package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// threeServerPlan returns a plan of three servers without faults or calls. The seed affects only the timing of the run.
func threeServerPlan(seed uint64) *Plan {
	p := &Plan{
		Seed: seed, Servers: 3, Groups: 1, Trouble: 4 * time.Second, Clients: []ClientPlan{{Group: 1}},
		ElectionTimeoutMin: 300 * time.Millisecond, ElectionTimeoutMax: 600 * time.Millisecond,
		HeartbeatInterval: 100 * time.Millisecond, JoinTimeout: 10 * time.Second,
		DelayMax: 5 * time.Millisecond, StepMax: 10 * time.Millisecond,
		CommandBytesMax: 500, BlockBytesMax: 1000, InflightBytesMax: 1 << 16, InflightMessagesMax: 4,
		UncommittedBytesMax: 1 << 17, UnappliedBytesMax: 1 << 17, ServerBytesFactor: 2, TailBytesMax: 1 << 20,
		SnapshotReplayTime: time.Hour, SnapshotLogBytes: 1 << 20, SnapshotKeepBytes: 1 << 20,
	}
	p.Limits.SessionsMax, p.Limits.SessionResultsMax = 8, 16
	p.Limits.SessionResultBytes, p.Limits.ResultBytesMax = 1000, 1000
	p.Limits.SessionExpiryNanos = int64(30 * time.Second)
	return p
}

// The leader starts a very slow sync shortly before the faults end. The followers commit without the leader's disk, so
// the group looks healthy until the leader has waited an election timeout and transfers leadership.
func TestLeaderMayStepDownForASlowSyncThatEndsAfterTheFaultPhase(t *testing.T) {
	slowtest.Mark(t)
	lateTransfers := 0
	for seed := uint64(1); seed <= 10; seed++ {
		p := threeServerPlan(seed)
		write := Call{At: 2 * time.Second, Kind: CallSet, Size: commandBytes}
		lastWrite := write
		lastWrite.At = p.Trouble - 50*time.Millisecond
		p.Calls = []Call{write, lastWrite}
		p.Faults = []Fault{{At: lastWrite.At, For: time.Second, Kind: FaultSlowDisk, Server: leaderServer, X: 200}}

		r := Run(p, RunOptions{Story: true})
		require.Nil(t, r.Failure, "seed %d", seed)
		_, afterFaults, _ := strings.Cut(r.Story, "CALM")
		if strings.Contains(afterFaults, "leadership transfer begun: the leader's disk does not respond") {
			lateTransfers++
		}
	}
	require.NotZero(t, lateTransfers, "no run had the transfer that this test is about")
}

func TestNeedlessElectionIsStillDetectedAfterASlowSync(t *testing.T) {
	p := threeServerPlan(1)
	w := newWorld(p)
	w.schedulePlan()
	w.runUntil(startTime + p.Trouble)
	w.recordDelay(time.Second, p.StepMax)
	w.after(2*time.Second, func() {
		leader := w.leaderOf(0)
		leader.inputs.TransferLeadership(0, ignoredResult{})
		leader.scheduleTurn()
	})
	w.runRecoveryPhase()
	require.NotNil(t, w.failure)
	require.Equal(t, checkNoNeedlessElection.number, w.failure.Check, w.failure)
}

// A second fault damages the new store of a repair, in some runs before that store is a member.
func TestRepairNeedNotFinishIfItsNewStoreIsDamagedToo(t *testing.T) {
	slowtest.Mark(t)
	damagedEarly := 0
	for seed := uint64(1); seed <= 20; seed++ {
		p := threeServerPlan(seed)
		p.Spares, p.Repairs, p.Segments, p.Trouble = 3, true, true, 6*time.Second
		first := Fault{At: 2 * time.Second, For: 100 * time.Millisecond, Kind: FaultRotIdentity, Server: 2, N: 55, X: 0.9}
		second := first
		second.At, second.Server = 3*time.Second, p.Servers+p.Spares // The repair's new host follows the spare hosts.
		p.Faults = []Fault{first, second}
		r := Run(p, RunOptions{Story: true})
		require.Nil(t, r.Failure, "seed %d", seed)
		if strings.Contains(r.Story, "(host 7) has a damaged store") && !strings.Contains(r.Story, "(host 7) moves") {
			damagedEarly++
		}
	}
	require.NotZero(t, damagedEarly, "no run damaged the new store before it had joined")
}

// Several new builds wait for a voter that never reports, while automatic checks are frequent. Their logs must not stay frozen.
func TestComparisonWithThePreviousBuildEnds(t *testing.T) {
	slowtest.Mark(t)
	require.Nil(t, Run(NewPlan(8401181125), RunOptions{}).Failure)
}
