package seglog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Large blocks are copied into a batch after its other items, in pieces.
func TestLargeAndSmallBlocksOfOneSaveSurviveARestart(t *testing.T) {
	disk := newFormattedDisk(t)
	l := mustOpen(t, disk)
	var updates []persistentlog.Update
	const overhead = raft.BlockHeaderSize + 3
	for i, size := range []int{gapPieceBytes, 100, gapPieceBytes - 1, gapPieceBytes + 1, 3 * gapPieceBytes, 100, 50_000} {
		updates = append(updates, storetest.NewWriter(raft.GroupID(i+1)).Update(1, size-overhead))
	}
	require.NoError(t, l.Save(updates))
	require.NoError(t, l.Close())

	l = mustOpen(t, disk)
	for _, u := range updates {
		blocks, err := l.Blocks(u.Group, 1, 2, 1)
		require.NoError(t, err)
		require.Equal(t, u.Blocks, blocks)
	}
	require.NoError(t, l.Close())
}
