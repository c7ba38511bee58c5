package pebblelog

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// formatMarkerName returns the name of the file in which Pebble records the database's format version.
func formatMarkerName(t *testing.T, f vfs.FS) string {
	t.Helper()
	names, err := f.List(f.PathJoin(testDir, pebbleDirName))
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasPrefix(name, "marker.format-version.") {
			return name
		}
	}
	t.Fatalf("no format marker among %q", names)
	return ""
}

// Upgrading Pebble must not convert stores. If this test fails after an upgrade, diskFormat is no longer pinned. If you
// raised diskFormat on purpose, follow the steps in docs/dev/internal-formats.md.
func TestPebbleFormatVersionIsPinned(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	require.EqualValues(t, 24, l.db.FormatMajorVersion())
	require.NoError(t, l.Close())
	require.True(t, strings.HasSuffix(formatMarkerName(t, mem), ".024"))
}

// The first version of this package wrote testdata/store-v1 in three runs, which left two tables and a write-ahead log.
func TestVersion1StoreOpensWithoutConversion(t *testing.T) {
	mem := vfs.NewMem()
	_, err := vfs.Clone(vfs.Default, mem, "testdata/store-v1", testDir)
	require.NoError(t, err)
	marker := formatMarkerName(t, mem)
	l := mustOpen(t, mem)
	who, err := l.Identity()
	require.NoError(t, err)
	require.Equal(t, testIdentity, who)
	w := newWriter(1)
	for range 12 {
		w.Update(2, 50)
	}
	state, err := l.Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.HardState{Term: 1, Vote: 7}, state.Hard)
	require.Equal(t, w.Next, state.Next)
	require.Equal(t, w.Chain, state.Chain)
	blocks, err := l.Blocks(1, 1, w.Next, 1<<20)
	require.NoError(t, err)
	require.Equal(t, w.Next, blocks[len(blocks)-1].Next())
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 50)}))
	require.NoError(t, l.Close())
	require.Equal(t, marker, formatMarkerName(t, mem))
}
