package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func TestRecordFerry(t *testing.T) {
	dir := t.TempDir()
	var calls []sessionCall
	for _, isAtomic := range []bool{false, true} {
		model := newFerryModel()
		if isAtomic {
			model.Atomic()
		} else {
			model.NotAtomic()
		}
		s := startHarbor(t, dir, tablesIn("memory"), model.New())
		require.Eventually(t, func() bool {
			status, err := s.Upgrade(s.ctx, oarlock.UpgradeShow)
			return err == nil && status.Atomic == map[bool]string{false: "off", true: "on"}[isAtomic]
		}, time.Minute, 10*time.Millisecond)
		session, err := s.Server().OpenSession(s.ctx, 1)
		require.NoError(t, err)
		for sequence := range uint64(10) {
			calls = append(calls, s.execute(sessionCall{call: call{1, model.Encode(len(calls))}, Session: session, Sequence: sequence + 1}))
		}
		require.NoError(t, s.Server().CloseNow())
		require.NoError(t, s.Close())
	}
	// Without a snapshot, each later start executes both kinds of failed commands again.
	snapshots, err := filepath.Glob(filepath.Join(dir, "data/snapshots/*/*.snapshot"))
	require.NoError(t, err)
	for _, path := range snapshots {
		require.NoError(t, os.Remove(path))
	}
	writeZip(t, dir, filepath.Join(*to, "ferry.zip"))
	text, err := json.MarshalIndent(continueFerry(t, dir, tablesIn("memory"), calls), "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(*to, "ferry.json"), append(text, '\n'), 0o644))
}
