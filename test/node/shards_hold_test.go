package oarlock_test

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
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
	slowtest.Mark(t)
	t.Parallel()
	c := startHeld(t, 1)
	c.create("during", 1)
	c.requireVersion("during", 2, true)
	require.NoError(t, c.Any().DeleteShards(c.ctx, "during"))
	c.create("during", 1) // It begins above the old fencing tokens, and so from a snapshot.
	c.requireVersion("during", 2, true)
	_, err := c.Any().Upgrade(c.ctx, oarlock.UpgradeRelease)
	require.NoError(t, err)
	c.create("after", 1)
	c.requireVersion("during", 3, false)
	c.requireVersion("after", 3, false)
}

func TestShardThatIsRecoveredDuringAHoldHasTheVersionOfItsBackup(t *testing.T) {
	slowtest.Mark(t)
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

func TestMovesNameAndAvoidAServerThatLacksTheShardsVersion(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	deployed := uint64(2)
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		highest := deployed
		o.Kinds["words"] = kindOf(func() oarlock.StateMachine { return &rangedCounter{lowest: 1, highest: highest} })
	})
	_, err := c.create("users", 1).Shard(0).Propose(c.ctx, []byte("add"))
	require.NoError(t, err)
	c.requireVersion("users", 2, false)
	c.settle()
	deployed = 1
	c.join(4)
	c.settle()

	const cause = "version 2"
	requireCause := func(wait func(context.Context, func(client.MoveProgress)) error) {
		ctx, cancel := context.WithCancel(c.ctx)
		defer cancel()
		var shown string
		require.Error(t, wait(ctx, func(p client.MoveProgress) {
			if shown = p.String(); strings.Contains(shown, cause) {
				cancel()
			}
		}))
		require.Contains(t, shown, cause)
	}
	cluster := c.operator(5)
	requireCause(func(ctx context.Context, show func(client.MoveProgress)) error {
		return cluster.Drain(ctx, 1, client.DrainOptions{Progress: show})
	})
	requireCause(func(ctx context.Context, show func(client.MoveProgress)) error {
		return cluster.Balance(ctx, client.BalanceOptions{Progress: show})
	})
	testcluster.Wait(t, "the list of shards has the cause", func() bool { return strings.Contains(c.firstShard().Problem, cause) })

	deployed = 2
	c.join(5)
	require.NoError(t, cluster.Drain(c.ctx, 1, client.DrainOptions{}))
	require.Equal(t, []oarlock.ServerID{2, 3, 5}, c.firstShard().Servers)
}
