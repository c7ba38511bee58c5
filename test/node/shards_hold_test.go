package oarlock_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// startHeld returns a cluster whose shard users/0 is held at version 2, while its programs have the versions 1 to 3.
func startHeld(t *testing.T, servers int) *shardCluster {
	deployed := uint64(2)
	c := newShardCluster(t, servers, func(o *oarlock.Options) {
		highest := deployed
		o.Kinds["words"] = kindOf(func() oarlock.StateMachine { return &rangedCounter{lowest: 1, highest: highest} })
	})
	_, err := c.create("users", 1).Shard(0).Propose(c.ctx, []byte("add"))
	require.NoError(t, err)
	_, err = c.Any().Upgrade(c.ctx, oarlock.UpgradeHold)
	require.NoError(t, err)
	deployed = 3
	for _, id := range c.Running() {
		c.Stop(id)
		c.start(id)
		require.NoError(t, c.Nodes[id].WaitReady(c.ctx))
	}
	return c
}

func (c *shardCluster) requireVersion(set string, version uint64, held bool) {
	status, err := c.existing(set).Shard(0).Upgrade(c.ctx, client.UpgradeShow)
	require.NoError(c.t, err)
	require.Equal(c.t, version, status.Version)
	require.Equal(c.t, held, status.Held)
}

func TestSetThatIsCreatedDuringAHoldFollowsTheOthers(t *testing.T) {
	t.Parallel()
	c := startHeld(t, 1)
	c.create("during", 1)
	c.requireVersion("during", 2, true)
	_, err := c.Any().Upgrade(c.ctx, oarlock.UpgradeRelease)
	require.NoError(t, err)
	c.create("after", 1)
	c.requireVersion("during", 3, false)
	c.requireVersion("after", 3, false)
}

func TestShardThatIsRecoveredDuringAHoldHasTheVersionOfItsBackup(t *testing.T) {
	t.Parallel()
	c := startHeld(t, 5)
	cluster, shard := c.operator(5), c.firstShard()
	var file bytes.Buffer
	_, err := cluster.Backup(c.ctx, &file, client.BackupOptions{})
	require.NoError(t, err)
	parts, err := backup.OpenParts(bytes.NewReader(file.Bytes()), int64(file.Len()))
	require.NoError(t, err)
	c.Stop(shard.Servers[:2]...)
	testcluster.Retry(t, "the shard is recovered", func() error {
		_, err := cluster.RecoverShard(c.ctx, shard.Group, client.RecoverOptions{Backup: parts})
		return err
	})
	c.requireVersion("users", 2, true)
}
