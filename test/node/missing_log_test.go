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
	keysOnDisk := map[string]string{"kv.storage": "disk"}
	c.change = func(o *oarlock.Options) { o.Settings = keysOnDisk }
	refused(oarlock.Create(c.options(2)))
	refused(oarlock.Join(c.ctx, c.options(2), c.Address(1)))
	refused(oarlock.Run(c.ctx, c.options(2), self))
	c.change = func(o *oarlock.Options) { o.Settings, o.Cluster = keysOnDisk, "restored" }
	refused(oarlock.Restore(c.options(2), backup))
	o := c.options(2)
	o.InitialBackup = backup
	refused(oarlock.Run(c.ctx, o, self))
}

func TestEveryFirstStartLeavesTheApplicationsOwnDatabaseAlone(t *testing.T) {
	c := newListedCluster(t, 1)
	backup := filepath.Join(t.TempDir(), "backup")
	start := func(id oarlock.ServerID, open func(oarlock.Options) (*oarlock.Node, error)) {
		t.Helper()
		state := datadir.Dir(c.Dir(id)).State()
		require.NoError(t, os.MkdirAll(state, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(state, "table"), nil, 0o600))
		c.Add(id)(open(c.options(id)))
		require.NoError(t, c.Nodes[id].WaitReady(c.ctx))
		require.FileExists(t, filepath.Join(state, "table"))
	}
	start(1, func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Run(c.ctx, o, c.members...) })
	_, err := c.Nodes[1].BackupFile(c.ctx, backup, oarlock.BackupOptions{})
	require.NoError(t, err)
	start(2, func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Join(c.ctx, o, c.Address(1)) })
	c.change = func(o *oarlock.Options) { o.Cluster = "restored" }
	start(3, func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Restore(o, backup) })
}
