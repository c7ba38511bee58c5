package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
)

// makeBlocks returns n consecutive blocks, starting at the index first. Each has one entry of the given size.
func makeBlocks(first raft.Index, n, size int) (blocks []raft.Block, bytes int) {
	var chain uint64
	for k := range n {
		buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), make([]byte, size))
		b := raft.NewBlock(raft.BlockMeta{Group: 1, First: first + raft.Index(k), Term: 3, Count: 1, Kind: raft.KindCommand, Chain: chain}, buf)
		blocks, bytes, chain = append(blocks, b), bytes+b.Size(), b.ChainAfter()
	}
	return blocks, bytes
}

// saveInParts splits an update as the log writer does, and saves each part separately.
func saveInParts(t *testing.T, log persistentlog.PersistentLog, u persistentlog.Update, bytes int) (all []persistentlog.Update) {
	t.Helper()
	j := &SaveJob{update: u, bytes: bytes}
	for last := false; !last; {
		var part persistentlog.Update
		var size int
		part, size, last = j.TakePart()
		require.LessOrEqual(t, size, persistentlog.SaveBytesMax)
		require.NoError(t, log.Save([]persistentlog.Update{part}))
		all = append(all, part)
	}
	return all
}

func TestEveryPartOfASplitSaveLeavesAValidLog(t *testing.T) {
	newLog := func() *memlog.Log {
		return memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{1}})
	}
	hard := &raft.HardState{Term: 3, Vote: 2}
	blocks, bytes := makeBlocks(1, 10, 1_000_000)
	whole := persistentlog.Update{
		Group: 1, Hard: hard, Blocks: blocks, Commit: 9, Snapshot: &raft.SnapshotMeta{Group: 1, Index: 9, Term: 3, Size: 1, Chain: blocks[8].ChainAfter()},
	}
	inParts, atOnce := newLog(), newLog()
	all := saveInParts(t, inParts, whole, bytes)
	require.Len(t, all, 3)
	require.Equal(t, hard, all[0].Hard)
	for _, part := range all[:2] {
		require.Zero(t, part.Commit, "it may point past the end")
		require.Nil(t, part.Snapshot, "so may this")
	}
	require.NoError(t, atOnce.Save([]persistentlog.Update{whole}))
	want, err := atOnce.Load(1)
	require.NoError(t, err)
	got, err := inParts.Load(1)
	require.NoError(t, err)
	require.Equal(t, want, got)

	// The blocks depend on the installed snapshot, so the snapshot must be in the first part.
	installed, bytes := makeBlocks(101, 10, 1_000_000)
	all = saveInParts(t, inParts, persistentlog.Update{
		Group: 1, Installed: true, Snapshot: &raft.SnapshotMeta{Group: 1, Index: 100, Term: 3, Size: 1}, Blocks: installed, Commit: 110,
	}, bytes)
	require.True(t, all[0].Installed)
	require.NotNil(t, all[0].Snapshot)
	got, err = inParts.Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.Index(111), got.Next)
	require.Equal(t, raft.Index(110), got.Commit)
}

func TestBlockAboveSaveBytesMaxIsSavedAlone(t *testing.T) {
	blocks, bytes := makeBlocks(1, 3, persistentlog.SaveBytesMax)
	j := &SaveJob{update: persistentlog.Update{Group: 1, Blocks: blocks}, bytes: bytes}
	for k := range 3 {
		part, _, last := j.TakePart()
		require.Equal(t, 1, len(part.Blocks)) // Len would print megabytes
		require.Equal(t, k == 2, last)
	}
}
