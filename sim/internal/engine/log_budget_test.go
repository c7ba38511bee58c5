package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// In this run, an upgraded leader takes no snapshot until a state check ends, and one member cannot reach that check's index.
func TestMemberThatHasLostEntriesDoesNotDelayCompactionAfterAnUpgrade(t *testing.T) {
	slowtest.Mark(t)
	require.Nil(t, Run(NewPlan(72000741), RunOptions{}).Failure)
}
