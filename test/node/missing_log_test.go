package oarlock_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node/datadir"
)

func TestNoStartFormatsALogBesideADatabase(t *testing.T) {
	c := newListedCluster(t, 1)
	c.run(1)
	c.requireOneHistory()
	backup := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[1].BackupFile(c.ctx, backup, oarlock.BackupOptions{})
	require.NoError(t, err)

	dir := datadir.Dir(c.Dir(2))
	require.NoError(t, os.MkdirAll(dir.State(), 0o700))
	files := []string{dir.ClusterFile(), filepath.Join(dir.State(), "table")}
	for _, file := range files {
		require.NoError(t, os.WriteFile(file, []byte("# old"), 0o600))
	}
	refused := func(_ *oarlock.Node, err error) {
		t.Helper()
		require.ErrorContains(t, err, dir.State()+" holds the keys of a former store")
		entries, err := os.ReadDir(string(dir))
		require.NoError(t, err)
		require.Len(t, entries, len(files))
		for _, file := range files {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, "# old", string(text))
		}
	}
	self := oarlock.Member{ID: 2, Address: c.Address(2)}
	refused(oarlock.Create(c.options(2)))
	refused(oarlock.Join(c.ctx, c.options(2), c.Address(1)))
	refused(oarlock.Run(c.ctx, c.options(2), self))
	c.change = func(o *oarlock.Options) { o.Cluster = "restored" }
	refused(oarlock.Restore(c.options(2), backup))
	o := c.options(2)
	o.InitialBackup = backup
	refused(oarlock.Run(c.ctx, o, self))
}
