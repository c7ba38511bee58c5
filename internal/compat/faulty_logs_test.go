package compat

import (
	"os"
	"path/filepath"
	"slices"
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
func requireReplayed(t *testing.T, dir string, p faultyProgram, want faultRecording) bankServer {
	s := startHarbor(t, dir, tablesIn("memory"), p.machine())
	require.Len(t, want.Results, faultyCommands)
	require.Equal(t, want.Results, runFaulty(t, s, p, want.Session, 0, faultyCommands))
	require.Equal(t, want.Stored, s.state())
	return s
}

func TestLogsWithFaultyResultsReplayAsTheyFirstRanBeforeAndAfterTheRise(t *testing.T) {
	t.Parallel()
	for name, p := range faultyPrograms {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, want := unpack[faultRecording](t, "0.10.0", "faults/"+name)
			recorded := snapshotsIn(t, dir)
			require.Equal(t, p.hasSnapshot, len(recorded) > 0)
			s := requireReplayed(t, dir, p, want)
			requireHeldAt(s, 2)

			if name == "early-table" { // Its refused writes keep the way back open.
				dismissReport(s)
			}
			_, err := s.Upgrade(s.ctx, oarlock.UpgradeRelease)
			require.NoError(t, err)
			awaitHighestLevel(t, s.Node)
			require.Equal(t, want.Stored, s.state())
			kill(t, s.Node)
			for _, path := range snapshotsIn(t, dir) { // Otherwise the next start would not execute the old entries.
				if !slices.Contains(recorded, path) {
					require.NoError(t, os.Remove(path))
				}
			}
			requireReplayed(t, dir, p, want)
		})
	}
}
