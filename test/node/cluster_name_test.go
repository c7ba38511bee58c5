package oarlock_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
)

func TestOnlyANewClusterRefusesANameWithAnInvisibleCharacter(t *testing.T) {
	const name, refusal = "shop\u200b", `cannot create a cluster named "shop\u200b"`
	c := newListedCluster(t, 1)
	c.change = func(o *oarlock.Options) { o.Cluster = name }
	_, err := oarlock.Run(c.ctx, c.options(1))
	require.ErrorContains(t, err, refusal)
	_, err = oarlock.Create(c.options(1))
	require.ErrorContains(t, err, refusal)
	conf, err := config.Generate(1, t.TempDir(), 4501)
	require.NoError(t, err)
	require.NoError(t, conf.Set("cluster.id", name))
	require.ErrorContains(t, conf.Format(1), refusal)
	require.NoDirExists(t, c.Dir(1))

	// Its id stands in for an earlier release, which has accepted the name.
	o := c.options(1)
	o.Cluster = node.ClusterNamed(name).String()
	c.Add(1)(oarlock.Run(c.ctx, o))
	c.requireOneHistory()
	c.Stop(1)
	c.members = c.Members(2)
	c.run(1, 2)
	c.requireOneHistory()

	file := filepath.Join(t.TempDir(), "backup")
	_, err = c.Nodes[1].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.Stop(1, 2)
	c.loseDisks(1, 2)
	c.change = func(o *oarlock.Options) { o.Cluster, o.InitialBackup = "cafe\u0301", file }
	c.run(1, 2)
	c.requireOneHistory()
}
