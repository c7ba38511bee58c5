package sim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// In this run, an idle group's fast follower sleeps, while a new member answers over a full link.
func TestQuietLeaderIsNotSlowBecauseOnlyItsSlowMemberIsAwake(t *testing.T) {
	slowtest.Mark(t)
	require.Nil(t, Run(NewPlan(73190400165), RunOptions{}).Failure)
}
