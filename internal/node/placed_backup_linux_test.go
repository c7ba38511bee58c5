package node

import (
	"encoding/json"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
)

func TestBackupThatCannotBeRenamedStopsOnlyItsOwnRestore(t *testing.T) {
	s := &Spec{Cluster: raft.ClusterID{1}, List: new(List)}
	// A path without room for the suffix fails like a mounted file, also for root.
	s.Self.Dir = datadir.Dir(t.TempDir())
	s.Self.Dir += datadir.Dir(strings.Repeat("/dir", (syscall.PathMax-1-len(s.Self.Dir.PlacedBackup()))/len("/dir")))
	require.NoError(t, os.MkdirAll(string(s.Self.Dir), 0o700))
	require.NoError(t, os.WriteFile(s.Self.Dir.PlacedBackup(), nil, 0o600))
	restartAfterRestoreOf := func(cluster raft.ClusterID) error {
		record, err := json.Marshal(datadir.OldCluster{Cluster: cluster.String()})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(s.Self.Dir.Path(datadir.ReplacedName), record, 0o600))
		return s.renamePlacedBackup(Options{})
	}

	require.NoError(t, s.renamePlacedBackup(Options{}))
	require.ErrorContains(t, restartAfterRestoreOf(s.Cluster), "move it away")
	require.NoError(t, restartAfterRestoreOf(raft.ClusterID{2}))
	s.List.placed = new(placedBackup)
	require.ErrorContains(t, s.renamePlacedBackup(Options{}), "move it away")
}
