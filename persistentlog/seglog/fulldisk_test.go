package seglog

import (
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
)

// The log must survive a disk that fills up suddenly. See storetest.RunOnFullDisk.
func TestLogUsesItsReserveWhenTheDiskSuddenlyFills(t *testing.T) {
	seeds := uint64(max(8, *tortureRuns/5))
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		require.NoError(t, storetest.RunOnFullDisk(newFormattedDisk(t), seed, openLogOn, openLogOn))
	}
}

// measuredDisk reports the free space that the test sets.
type measuredDisk struct {
	vfs.FS
	freeBytes atomic.Uint64
}

func (d *measuredDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.freeBytes.Load(), TotalBytes: 1 << 30}, nil
}

// A server with a full disk refuses commands, so no Save follows the compaction.
func TestCompactionFreesAFullDiskWithoutAnotherSave(t *testing.T) {
	disk := &measuredDisk{FS: newFormattedDisk(t)}
	disk.freeBytes.Store(1 << 30)
	l := mustOpen(t, disk)
	w := storetest.NewWriter(1)
	for range 40 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 20_000)}))
	}
	_, err := l.Room().Look(0)
	require.NoError(t, err)
	disk.freeBytes.Store(0)
	space, err := l.Room().Look(0)
	require.NoError(t, err)
	require.True(t, space.Full)
	require.Greater(t, l.Stats().Segments, 5)

	snapshotAndCompact(t, l, w)
	files, err := disk.List(l.segmentDir)
	require.NoError(t, err)
	require.LessOrEqual(t, len(files), 2, "old segments or spares remain: %v", files)
	require.NoError(t, l.Close())
}
