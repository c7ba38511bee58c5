package oarlock_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func TestRestoredShardRefusesCommandsUntilItIsCopied(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const copied, delayed = catalog.Group + 1, catalog.Group + 2
	c := newShardCluster(t, 1, nil)
	c.create("users", 2)
	file := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[1].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.Stop(1)
	require.NoError(t, os.RemoveAll(c.Dir(1)))

	var mayCopy atomic.Bool
	run := func(id oarlock.ServerID) {
		o := c.options(id)
		o.Cluster, o.InitialBackup = "restored", file
		o.Kinds["words"] = oarlock.Kind{New: func(info oarlock.GroupInfo) (oarlock.StateMachine, error) {
			if id != 1 && info.ID == uint64(delayed) && !mayCopy.Load() {
				return nil, errors.New("not yet")
			}
			return c.words.New(), nil
		}}
		c.Add(id)(oarlock.Run(c.ctx, o, c.Members(2)...))
	}
	requireOnlyOneHeld := func() {
		testcluster.Wait(t, "the release of one shard", func() bool {
			first, open := c.Nodes[1].Server().GroupStatus(copied)
			second, _ := c.Nodes[1].Server().GroupStatus(delayed)
			return open && !first.CommandsHeld && second.CommandsHeld
		})
		_, err := c.Nodes[1].Server().Propose(c.ctx, delayed, []byte("alone"))
		require.ErrorContains(t, err, "accepts no command")
	}
	run(1)
	run(2)
	requireOnlyOneHeld()
	expired, cancel := context.WithCancel(c.ctx)
	cancel()
	require.Error(t, c.Nodes[1].WaitReady(expired))
	c.Stop(1, 2)
	run(1)
	requireOnlyOneHeld()

	run(2)
	mayCopy.Store(true)
	for _, id := range c.Running() {
		require.NoError(t, c.Nodes[id].WaitReady(c.ctx))
		status, _ := c.Nodes[id].Server().GroupStatus(delayed)
		require.False(t, status.CommandsHeld)
		require.Len(t, status.Membership.Voters, 2)
	}
}
