package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	secrets "github.com/oarlock/oarlock/internal/secret"
)

func TestRecordVault(t *testing.T) {
	dir, r := t.TempDir(), vaultRecording{Secret: secrets.New(), Tokens: map[string]string{}}
	parsed, err := secrets.Parse(r.Secret, "the secret")
	require.NoError(t, err)
	for _, name := range []string{"teller", "thief"} {
		r.Tokens[name], err = parsed.Token(name, secrets.Admin)
		require.NoError(t, err)
	}
	s, _ := startVault(t, dir, r.Secret)
	depositAll(s, 1, 5)
	require.NoError(t, s.Server().TakeSnapshot(s.ctx, 1))
	depositAll(s, 5, 9)
	r.Stored = linesOfState(s)
	require.NoError(t, s.Server().CloseNow())
	require.NoError(t, s.Close())
	require.NoError(t, os.WriteFile(filepath.Join(dir, "data", "revoked"), []byte(r.Tokens["thief"]+"\n"), 0o600))

	// A backup takes a snapshot, so it comes from a copy of the store.
	copied := t.TempDir()
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	s, _ = startVault(t, copied, r.Secret)
	_, err = s.BackupFile(s.ctx, filepath.Join(dir, "last.backup"), oarlock.BackupOptions{})
	require.NoError(t, err)
	r.Results = depositAll(s, 9, 13)
	writeZip(t, dir, filepath.Join(*to, "vault.zip"))
	writeJSON(t, "vault", r)
}
