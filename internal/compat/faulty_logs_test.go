package compat

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func snapshotsIn(t *testing.T, dir string) []string {
	paths, err := filepath.Glob(filepath.Join(dir, "data/snapshots/*/*.snapshot"))
	require.NoError(t, err)
	return paths
}

// requireReplayed starts a store. A retry returns the result that the replay has given its entry.
func requireReplayed(t *testing.T, dir, storage string, p faultyProgram, want faultRecording) bankServer {
	s := startHarbor(t, dir, storage, p.machine())
	require.Len(t, want.Results, faultyCommands)
	require.Equal(t, want.Results, runFaulty(t, s, p, want.Session, 0, faultyCommands))
	require.Equal(t, want.Stored, s.state())
	return s
}

func TestLogsWithFaultyResultsReplayAsTheyFirstRan(t *testing.T) {
	t.Parallel()
	for name, p := range faultyPrograms {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, want := unpack[faultRecording](t, "0.10.0", "faults/"+name)
			require.Equal(t, p.hasSnapshot, len(snapshotsIn(t, dir)) > 0)
			s := requireReplayed(t, dir, "memory", p, want)
			status, err := s.Upgrade(s.ctx, oarlock.UpgradeShow)
			require.NoError(t, err)
			require.True(t, status.Held)
			require.EqualValues(t, 2, status.Level)
		})
	}
}
