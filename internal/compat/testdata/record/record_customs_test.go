package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func TestRecordCustoms(t *testing.T) {
	dir := t.TempDir()
	s := startHarbor(t, dir, tablesIn("memory"), customsModel.New())
	session, err := s.Server().OpenSession(s.ctx, 1)
	require.NoError(t, err)
	var calls []sessionCall
	for n := range int32(10) {
		if n == 4 {
			require.NoError(t, s.Server().TakeSnapshot(s.ctx, 1))
		}
		calls = append(calls, s.execute(sessionCall{call: call{1, declare.Encode(form(n))}, Session: session, Sequence: uint64(n + 1)}))
	}
	// A backup takes a snapshot, so it comes from a copy of the store.
	require.NoError(t, s.Server().CloseNow())
	require.NoError(t, s.Close())
	copied := t.TempDir()
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	s = startHarbor(t, copied, tablesIn("memory"), customsModel.New())
	_, err = s.BackupFile(s.ctx, filepath.Join(dir, "last.backup"), oarlock.BackupOptions{})
	require.NoError(t, err)
	require.NoError(t, s.Close())
	writeZip(t, dir, filepath.Join(*to, "customs.zip"))

	r := continueCustoms(t, dir, tablesIn("memory"), calls)
	require.Equal(t, calls, r.Sessions)
	text, err := json.MarshalIndent(r, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(*to, "customs.json"), append(text, '\n'), 0o644))
}
