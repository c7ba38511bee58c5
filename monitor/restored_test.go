package monitor

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestFollowerWithoutAPositionIsCountedFromTheStartOfTheLog(t *testing.T) {
	const jump = 1 << 50
	var g server.GroupStatus
	g.First = jump + 101
	for from, want := range map[raft.Index]float64{0: 20, 1: 20, jump: 120, jump + 115: 5, jump + 130: 0} {
		require.Equal(t, want, entriesBehind(&g, jump+120, from), "from %d", from)
	}
}
