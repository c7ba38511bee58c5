package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// reducedPlan returns a seed's plan with reduced sizes on any link. The leader's bytes in flight then explain no queue, so only
// the other rules can keep it from giving way.
func reducedPlan(seed uint64) *Plan {
	return newScaledPlan(seed, func(*environment) int { return usualLoadScale })
}

// In the first run, an idle group's fast follower sleeps, while a new member answers over a full link. In the second, another
// group's entries fill the link until just before the followers measure it. The third is alike, but all links are long.
// In the fourth, heartbeats pass steadily through a full buffer, so no congestion is reported.
// In the fifth, a quiet leader's last measurement is from a congestion that has ended.
func TestHealthyLeaderDoesNotGiveWayForAFullLink(t *testing.T) {
	slowtest.Mark(t)
	for _, seed := range []uint64{73190400165, 73190400845, 72000173, 1221, 7310421440} {
		require.Nil(t, Run(reducedPlan(seed), RunOptions{}).Failure, "seed %d", seed)
	}
}

// In each run, a large command of one group fills the link's buffer for over ten seconds, while another group is awake.
func TestLeaderExplainsAQueueByTheEntriesOfOtherGroups(t *testing.T) {
	slowtest.Mark(t)
	for _, seed := range []uint64{6580, 176697917901605} {
		require.Nil(t, Run(NewPlan(seed), RunOptions{}).Failure, "seed %d", seed)
	}
}

// In the first run, the pre-vote requests of two servers keep crossing. In the second, a leader chooses a successor that is
// more distant than its quorum. In the third, the successor catches up just before the transfer's timeout.
func TestLongRoundTripsCostNoExtraElection(t *testing.T) {
	slowtest.Mark(t)
	for _, seed := range []uint64{7310420772, 7310420042, 8401180898} {
		require.Nil(t, Run(reducedPlan(seed), RunOptions{}).Failure, "seed %d", seed)
	}
}
