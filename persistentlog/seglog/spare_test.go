package seglog

import (
	"io/fs"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// spareFiles returns the spare files of a store on the real file system.
func spareFiles(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, segmentDirName, "*"+spareSuffix))
	require.NoError(t, err)
	return names
}

// An idle store should use little disk space, and a busy store should never have to grow a file. The next segment is
// therefore prepared in advance, at twice the size of the previous one until the full size is reached.
func TestNextSegmentIsPreparedAtTwiceTheSize(t *testing.T) {
	options := Options{SegmentBytes: 1 << 20}
	dir := formatTempDir(t, options)
	l, err := Open(dir, options)
	require.NoError(t, err)
	w := storetest.NewWriter(1)
	fill := func(until int64) {
		for l.newestSegment().usedBytes < until {
			require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 4<<10)}))
		}
	}
	blocks := 0
	for number, capacity := uint64(1), int64(segmentBytesMin); number <= 6; number, capacity = number+1, min(2*capacity, 1<<20) {
		info, err := l.fs.Stat(l.newestSegment().path)
		require.NoError(t, err)
		require.Equal(t, number, l.newestSegment().number)
		require.Equal(t, capacity, info.Size(), "the prepared file was taken")
		require.Empty(t, spareFiles(t, dir))
		fill(capacity - 8<<10)
		require.Eventually(t, func() bool { return len(spareFiles(t, dir)) == 1 }, 2*time.Minute, 5*time.Millisecond)
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 16<<10)}))
	}
	require.NoError(t, l.Close())
	l, err = Open(dir, options)
	require.NoError(t, err)
	require.Equal(t, int64(1<<20), l.newestSegment().capacity, "the size that was reached stays")
	for at := raft.Index(1); at < w.Next; blocks++ {
		some, err := l.Blocks(1, at, w.Next, 1)
		require.NoError(t, err)
		at = some[len(some)-1].Next()
	}
	require.Greater(t, blocks, 100)
	require.NoError(t, l.Close())
}

func TestEmptyStoreIsSmall(t *testing.T) {
	dir := formatTempDir(t, Options{})
	l, err := Open(dir, Options{})
	require.NoError(t, err)
	state, err := l.Room().Look(4 << 20)
	require.NoError(t, err)
	require.LessOrEqual(t, state.ReserveMax, int64(8<<20))
	require.Less(t, totalFileBytes(t, dir), int64(12<<20))
	require.NoError(t, l.Close())
}

// totalFileBytes returns the total size of the files in a directory tree.
func totalFileBytes(t *testing.T, dir string) (bytes int64) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			bytes += info.Size()
		}
		return err
	}))
	return bytes
}
