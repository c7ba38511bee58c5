package tail

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestTailsTogetherKeepAsMuchAsOne(t *testing.T) {
	const blockBytes = 64 << 10
	budget := Budget{Max: 8 * bytesKept}
	var tails [8]Tail
	budget.Replicas.Store(int64(len(tails)))
	write := func(t *Tail) (ok bool) {
		meta := raft.BlockMeta{Group: 1, First: t.Next, Count: 1, Term: 1, Kind: raft.KindCommand, Chain: t.Chain}
		ok = t.Append(raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), make([]byte, blockBytes))))
		t.SavedEnd = t.Next
		t.DropUnneeded(t.Next)
		return ok
	}
	for k := range tails {
		tails[k] = Tail{Next: 1, Budget: &budget}
	}
	for range 100 {
		require.True(t, write(&tails[0]))
	}
	require.InDelta(t, bytesKept, tails[0].Bytes, 2*blockBytes, "the other groups are idle")
	for k := range 20 * len(tails) {
		require.True(t, write(&tails[k%len(tails)]))
	}
	for k := range tails {
		require.InDelta(t, bytesKept/len(tails), tails[k].Bytes, 2*blockBytes, "group %d", k)
	}
}
