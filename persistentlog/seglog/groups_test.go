package seglog

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func TestMetadataOfManyGroupsIsNotWrittenWithEverySave(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	var updates []persistentlog.Update
	for id := range raft.GroupID(1000) {
		updates = append(updates, storetest.NewWriter(id+2).Update(1, 10))
	}
	require.NoError(t, l.Save(updates))
	hot := storetest.NewWriter(1)
	for i := range 400 {
		require.NoError(t, l.Save([]persistentlog.Update{hot.Update(2, 4000)}))
		if i%10 == 9 {
			snapshotAndCompact(t, l, hot)
		}
		if i == 200 {
			l = mustOpen(t, mem.CrashClone(vfs.CrashCloneCfg{}))
		}
		require.Less(t, l.Stats().UsedBytes, 6*max(l.newestSegment().bytesMin(), segmentBytesMin))
	}
	head := l.newestSegment()
	require.Greater(t, head.firstSaveOffset, int64(segmentBytesMin), "the checkpoint alone exceeds a segment")
	require.Less(t, int64(head.number)*head.firstSaveOffset, int64(400*8000/2), "checkpoints take a small part of the writes")
	require.Greater(t, l.segments[0].number, uint64(2))
}

// Random blocks of idle groups are damaged. The log must report exactly those groups, copy all other blocks, and free
// its segments once the groups are compacted as reported.
func TestUnreadableBlocksAreReportedAndHoldNothingAfterCompaction(t *testing.T) {
	for seed := range uint64(8) {
		random := rand.New(rand.NewPCG(seed, 83))
		mem := newFormattedDisk(t)
		l := mustOpen(t, mem)
		hot, idle, want := storetest.NewWriter(1), make(map[raft.GroupID]*storetest.Writer), make(map[raft.GroupID]raft.Index)
		file, err := mem.OpenReadWrite(l.newestSegment().path, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		var spoilt []int64
		for k := range 12 {
			id := raft.GroupID(2 + random.IntN(5))
			if idle[id] == nil {
				idle[id] = storetest.NewWriter(id)
			}
			require.NoError(t, l.Save([]persistentlog.Update{idle[id].Update(2, 100)}))
			if run := l.groups[id].index.runs[0]; k == 0 || random.IntN(4) == 0 {
				want[id], spoilt = idle[id].Next-1, append(spoilt, int64(run.blocks[len(run.blocks)-1].offset)+100)
			}
		}
		for _, at := range spoilt {
			_, err = file.WriteAt([]byte("decay"), at)
			require.NoError(t, err)
		}
		require.NoError(t, file.Close())
		writeHot := func(saves int) {
			for range saves {
				require.NoError(t, l.Save([]persistentlog.Update{hot.Update(4, 2000)}))
				snapshotAndCompact(t, l, hot)
			}
		}
		writeHot(60)
		got := make(map[raft.GroupID]raft.Index)
		for _, u := range l.UnreadableEntries() {
			got[u.Group] = u.Last
			pointer := &raft.SnapshotMeta{Group: u.Group, Index: u.Last, Term: idle[u.Group].Term, Chain: 1}
			require.NoError(t, l.Save([]persistentlog.Update{{Group: u.Group, Snapshot: pointer}}))
			require.NoError(t, l.Compact(u.Group, u.Last))
		}
		require.Equal(t, want, got, "seed %d", seed)
		writeHot(5)
		require.Empty(t, l.UnreadableEntries(), "seed %d", seed)
		require.LessOrEqual(t, l.Stats().Segments, 4, "seed %d", seed)
		l = mustOpen(t, mem.CrashClone(vfs.CrashCloneCfg{}))
		for id, w := range idle {
			if want[id]+1 < w.Next {
				_, err := l.Blocks(id, want[id]+1, w.Next, 1<<20)
				require.NoError(t, err, "seed %d", seed)
			}
		}
	}
}
