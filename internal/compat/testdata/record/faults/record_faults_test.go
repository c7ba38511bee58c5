package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func TestRecordFaults(t *testing.T) {
	require.NoError(t, os.MkdirAll(filepath.Join(*to, "faults"), 0o755))
	for name, p := range faultyPrograms {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			r := recordFaults(t, dir, p)
			writeZip(t, dir, filepath.Join(*to, "faults", name+".zip"))
			text, err := json.MarshalIndent(r, "", "\t")
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(*to, "faults", name+".json"), append(text, '\n'), 0o644))
		})
	}
}

func recordFaults(t *testing.T, dir string, p faultyProgram) (r faultRecording) {
	first := p.machine
	if p.previous != nil {
		first = p.previous
	}
	s := startHarbor(t, dir, tablesIn("memory"), first())
	status, err := s.Upgrade(s.ctx, oarlock.UpgradeHold)
	require.NoError(t, err)
	require.EqualValues(t, 2, status.Level)
	r.Session, err = s.Server().OpenSession(s.ctx, 1)
	require.NoError(t, err)
	if p.previous != nil {
		require.NoError(t, s.Server().CloseNow())
		require.NoError(t, s.Close())
		s = startHarbor(t, dir, tablesIn("memory"), p.machine())
	}
	r.Results = runFaulty(t, s, p, r.Session, 0, faultyCommands/3)
	if p.hasSnapshot {
		require.NoError(t, s.Server().TakeSnapshot(s.ctx, 1))
	}
	r.Results = append(r.Results, runFaulty(t, s, p, r.Session, faultyCommands/3, faultyCommands)...)
	r.Stored = s.state()
	require.NoError(t, s.Server().CloseNow()) // A clean stop would take a snapshot.
	require.NoError(t, s.Close())
	return r
}
