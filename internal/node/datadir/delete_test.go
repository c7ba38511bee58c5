package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// fillPart gives a part one file, which in the log identifies the store. It returns the file's path.
func fillPart(t *testing.T, d Dir, part string, store raft.StoreID) string {
	path := filepath.Join(d.Path(part), "identity")
	require.NoError(t, os.MkdirAll(d.Path(part), 0o700))
	require.NoError(t, os.WriteFile(path, []byte("store "+store.String()+"\n"), 0o600))
	return path
}

func TestInterruptedDeletionSparesADiskThatWasMountedSince(t *testing.T) {
	own, other := raft.StoreID{1}, raft.StoreID{2}
	parts := []string{LogName, SnapshotsName, StateName}
	for _, mounted := range parts {
		mount := func(d Dir) string {
			require.NoError(t, os.RemoveAll(d.Path(mounted)))
			return fillPart(t, d, mounted, other)
		}
		d := Dir(t.TempDir())
		for _, part := range parts {
			fillPart(t, d, part, own)
			require.NoError(t, d.tag(part, own.String()))
		}
		require.NoError(t, d.write(DiscardingName, own.String()))
		mount(d)
		require.NoError(t, d.ResumeDiscard())
		for _, part := range parts {
			kept, err := d.HasFiles(part)
			require.NoError(t, err)
			require.Equal(t, part == mounted, kept, "%s, after %s was mounted", part, mounted)
		}

		if mounted == StateName { // A restore neither writes nor deletes it.
			continue
		}
		d = Dir(t.TempDir())
		require.NoError(t, d.BeginRestore(own))
		fillPart(t, d, LogName, own)
		fillPart(t, d, SnapshotsName, own)
		file := mount(d)
		require.ErrorContains(t, d.UndoRestore(), d.Path(mounted)+" has files that the unfinished restore has not written")
		require.NoError(t, os.Remove(file))
		require.NoError(t, d.UndoRestore())
		require.NoError(t, d.RequireNoStoreFiles())
	}
}

func TestMarkerThatNamesNoStoreDiscardsNothing(t *testing.T) {
	d := Dir(t.TempDir())
	file := fillPart(t, d, LogName, raft.StoreID{1})
	require.NoError(t, d.write(DiscardingName, "This store was never bootstrapped, and is being deleted.\n"))
	require.NoError(t, d.ResumeDiscard())
	require.FileExists(t, file)
	require.NoFileExists(t, d.Path(DiscardingName))
}
