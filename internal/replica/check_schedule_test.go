package replica

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// firstCheckMessage returns how long after a restart a replica first asks for a check, or starts one.
func firstCheckMessage(t *testing.T, restart time.Duration, id raft.GroupID, groups int, step func(*Replica, time.Duration)) (after time.Duration) {
	r := newTestReplica(t)
	r.group.ID = id
	r.shared.TailBudget.Replicas.Store(int64(groups))
	r.membership = raft.Membership{Voters: []raft.Member{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}}}
	r.leader, r.restored, r.tail.Next = 2, true, 5
	r.checks.reopenedAt, r.checks.unchecked = restart, true
	for ; after < time.Hour; after += time.Second {
		step(r, restart+after)
		if len(r.work.Sends) > 0 {
			break
		}
	}
	return after
}

func askForCheck(r *Replica, now time.Duration) { r.checks.askForCheck(now) }

func leadChecks(r *Replica, now time.Duration) { r.checkLeader.lead(now) }

func TestChecksAfterARestartWaitForTheOtherGroups(t *testing.T) {
	require.Zero(t, firstCheckMessage(t, time.Hour, 1, 1, askForCheck))
	require.Equal(t, 4*time.Second, firstCheckMessage(t, time.Hour, 1, 1, leadChecks))
	require.Equal(t, time.Second, firstCheckMessage(t, time.Hour, 1, 400, askForCheck))
	require.Equal(t, 4*time.Second, firstCheckMessage(t, time.Hour, 1, 400, leadChecks))
}

func TestEachOfThousandsOfGroupsIsCheckedAndAboutAHundredASecond(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	groups, first, restart := 1000+random.IntN(2000), 1+random.Uint64N(1<<41), 1+time.Duration(random.Int64N(int64(time.Hour)))
	for _, step := range []func(*Replica, time.Duration){askForCheck, leadChecks} {
		each := map[time.Duration]int{}
		for k := range groups {
			each[firstCheckMessage(t, restart, raft.GroupID(first+uint64(k)), groups, step)]++
		}
		for after, count := range each {
			require.LessOrEqual(t, count, 110, "checks in one second")
			require.GreaterOrEqual(t, after, time.Duration(groups-1)*time.Millisecond)
			require.LessOrEqual(t, after, 5*time.Second+time.Duration(groups)*10*time.Millisecond)
		}
	}
}
