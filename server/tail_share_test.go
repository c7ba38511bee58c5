package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestTailsTogetherKeepAsMuchAsOne(t *testing.T) {
	const blockBytes = 64 << 10
	budget := tailBudget{max: 8 * tailBytesKept}
	var tails [8]tail
	budget.replicas.Store(int64(len(tails)))
	write := func(t *tail) (ok bool) {
		meta := raft.BlockMeta{Group: 1, First: t.next, Count: 1, Term: 1, Kind: raft.KindCommand, Chain: t.chain}
		ok = t.append(raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), make([]byte, blockBytes))))
		t.savedEnd = t.next
		t.dropUnneeded(t.next)
		return ok
	}
	for k := range tails {
		tails[k] = tail{next: 1, budget: &budget}
	}
	for range 100 {
		require.True(t, write(&tails[0]))
	}
	require.InDelta(t, tailBytesKept, tails[0].bytes, 2*blockBytes, "the other groups are idle")
	for k := range 20 * len(tails) {
		require.True(t, write(&tails[k%len(tails)]))
	}
	for k := range tails {
		require.InDelta(t, tailBytesKept/len(tails), tails[k].bytes, 2*blockBytes, "group %d", k)
	}
}
