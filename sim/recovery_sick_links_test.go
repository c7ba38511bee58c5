package sim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// In the first run, an idle group's fast follower sleeps, while a new member answers over a full link. In the second, another
// group's entries fill the link until just before the followers measure it. The third is alike, but all links are long.
// In the fourth, heartbeats pass steadily through a full buffer, so no congestion is reported.
func TestHealthyLeaderDoesNotGiveWayForAFullLink(t *testing.T) {
	slowtest.Mark(t)
	for _, seed := range []uint64{73190400165, 73190400845, 72000173, 1221} {
		require.Nil(t, Run(NewPlan(seed), RunOptions{}).Failure, "seed %d", seed)
	}
}
