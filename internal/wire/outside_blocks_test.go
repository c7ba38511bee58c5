package wire

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestBlockNeverCountsAsOutsideWhereverTheValueIsCut(t *testing.T) {
	meta := raft.BlockMeta{Group: 1, First: 1, Term: 1, Kind: raft.KindCommand, Count: 1}
	block := raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), make([]byte, 300))).Bytes()
	value, err := EncodeClientValue([]any{block, make([]byte, 100), []int{1, 1000}, block})
	require.NoError(t, err)
	const outside = 1 + (2 + 100) + (1 + 1 + 3)
	for cut := range value {
		require.LessOrEqual(t, BytesOutsideBlocks(value[:cut]), uint64(outside), "cut at %d", cut)
	}
	require.EqualValues(t, outside, BytesOutsideBlocks(value))
}
