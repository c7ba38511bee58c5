package seglog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// snapshotAndCompact compacts a group's log, keeping only the last few entries.
func snapshotAndCompact(t *testing.T, l *Log, w *storetest.Writer) {
	t.Helper()
	at := w.Next - 3
	require.NoError(t, l.Save([]persistentlog.Update{{
		Group: w.Group, Snapshot: &raft.SnapshotMeta{Group: w.Group, Index: at, Term: w.Term, Chain: 1},
	}}))
	require.NoError(t, l.Compact(w.Group, at))
}

func TestOldSegmentsAreReusedAfterCompaction(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := storetest.NewWriter(1)
	most := 0
	for i := range 400 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 2000)}))
		if i%20 == 19 {
			snapshotAndCompact(t, l, w)
		}
		most = max(most, l.Stats().Segments)
	}
	require.LessOrEqual(t, most, 4)
	require.Zero(t, l.Stats().BytesMoved, "nothing had to be moved")
	require.Greater(t, l.newestSegment().number, uint64(20))
	names, err := mem.List(l.segmentDir)
	require.NoError(t, err)
	require.LessOrEqual(t, len(names), most+sparesMax)
	require.NoError(t, l.Close())
	l = mustOpen(t, mem)
	state, err := l.Load(1)
	require.NoError(t, err)
	require.Equal(t, w.Chain, state.Chain)
}

// One group is written once and never compacted. Two other groups are written and compacted continuously.
func TestIdleGroupDoesNotPreventSegmentReuse(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	cold, hot, odd := storetest.NewWriter(1), storetest.NewWriter(2), storetest.NewWriter(3)
	for range 20 {
		require.NoError(t, l.Save([]persistentlog.Update{cold.Update(3, 1000)}))
	}
	before, err := l.Blocks(1, 1, cold.Next, 1<<30)
	require.NoError(t, err)
	most := int64(0)
	for i := range 600 {
		updates := []persistentlog.Update{hot.Update(2, 2000)}
		if i%50 == 0 {
			updates = append(updates, odd.Update(1, 10))
		}
		require.NoError(t, l.Save(updates))
		if i%10 == 9 {
			snapshotAndCompact(t, l, hot)
		}
		if i%150 == 149 {
			require.NoError(t, l.Close())
			l = mustOpen(t, mem)
		}
		most = max(most, l.Stats().UsedBytes)
	}
	require.Less(t, most, int64(10*segmentBytesMin))
	require.Greater(t, l.segments[0].number, uint64(10), "the first segments are still there")
	after, err := l.Blocks(1, 1, cold.Next, 1<<30)
	require.NoError(t, err)
	require.Equal(t, formatEntries(before), formatEntries(after))
	crashed := mustOpen(t, mem.CrashClone(vfs.CrashCloneCfg{}))
	for _, w := range []*storetest.Writer{cold, hot, odd} {
		state, err := crashed.Load(w.Group)
		require.NoError(t, err)
		require.Equal(t, w.Next, state.Next)
		require.Equal(t, w.Chain, state.Chain)
		_, err = crashed.Blocks(w.Group, state.First, state.Next, 1<<30)
		require.NoError(t, err)
	}
}

// The test damages a block that the cleaner would otherwise copy.
func TestCleanerDoesNotCopyADamagedBlock(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	cold, hot := storetest.NewWriter(1), storetest.NewWriter(2)
	require.NoError(t, l.Save([]persistentlog.Update{cold.Update(3, 1000)}))
	at := l.groups[1].index.runs[0].blocks[0].offset
	first := l.newestSegment().path
	require.NoError(t, l.Close())
	file, err := mem.OpenReadWrite(first, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	l = mustOpen(t, mem)
	for i := range 300 {
		if i == 40 { // By now the block's segment is sealed.
			_, err = file.WriteAt([]byte("decay"), int64(at)+500)
			require.NoError(t, err)
			require.NoError(t, file.Close())
		}
		require.NoError(t, l.Save([]persistentlog.Update{hot.Update(2, 2000)}))
		if i%10 == 9 {
			snapshotAndCompact(t, l, hot)
		}
	}
	_, err = l.Blocks(1, 1, 4, 1<<20)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, "group 1 index 1 in "+first)
	require.NoError(t, l.Close())
}

// A read stays in progress while its segment loses its last live block.
func TestSegmentIsNotRecycledDuringARead(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	w := storetest.NewWriter(1)
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 2000)}))
	l.mu.Lock()
	read := blockReader{log: l, id: 1, termRuns: []raft.TermRun{{First: 1, Term: 1}}}
	read.locateBlocks(&l.groups[1].index, 1, 3, 3, 1<<20)
	l.mu.Unlock()
	for range 100 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 2000)}))
		snapshotAndCompact(t, l, w)
	}
	require.Equal(t, uint64(1), l.segments[0].number)
	blocks, err := read.readBlocks(1, 3, 1<<20)
	require.NoError(t, err)
	require.Len(t, blocks, 1)
	read.releaseSegments()
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 2000)}))
	require.Greater(t, l.segments[0].number, uint64(1))
}

// Two saves copy two blocks each. The test then reads those blocks together with the block that the first save
// appended, so the file offsets are out of order.
func TestBlocksStoredOutOfOrderCanBeRead(t *testing.T) {
	options := testOptions(newFormattedDisk(t))
	options.SegmentBytes = 1 << 20
	l, err := Open(storetest.Dir, options)
	require.NoError(t, err)
	w := storetest.NewWriter(1)
	for range 4 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 40<<10)}))
	}
	l.writeMu.Lock()
	require.NoError(t, l.rotate())
	l.writeMu.Unlock()
	for range 2 {
		l.writeMu.Lock()
		l.cleaner.victim, l.cleaner.remainingGroups = l.segments[0], []raft.GroupID{1}
		l.writeMu.Unlock()
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 100)}))
	}
	require.Greater(t, l.Stats().BytesMoved, uint64(160<<10))
	for to := raft.Index(2); to <= w.Next; to++ {
		blocks, err := l.Blocks(1, 1, to, 1<<20)
		require.NoError(t, err)
		require.Len(t, blocks, int(to-1))
	}
	require.Len(t, l.segments, 1, "the old segment has gone")
	require.NoError(t, l.Close())
}
