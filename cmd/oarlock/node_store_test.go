package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func keysOnDisk(c *config.Config) { c.KV.Storage = config.KVDisk }

func (c *testCluster) stateDir(id raft.ServerID) string { return datadir.Dir(c.dataDir(id)).State() }

func TestServersMoveTheirKeysToDiskOneByOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl, acked := c.connect(), ackedWrites{}
	c.write(cl, acked, "in memory", 20, 100)
	inMemory, err := os.ReadFile(c.path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(c.path, bytes.Replace(inMemory, []byte(`# storage = "memory"`), []byte(`storage = "disk"`), 1), 0o600))
	for _, m := range c.conf.Members {
		require.Zero(t, c.nodes[m.ID].terminate())
		c.start(m.ID)
		c.write(cl, acked, fmt.Sprint("after ", m.ID), 5, 100)
		c.awaitCaughtUp(m.ID, c.leader())
		require.DirExists(t, c.stateDir(m.ID))
		oarlock(t, "verify", c.path, "--timeout", testTimeout.String()).succeeds(t)
	}
	c.requireKept(cl, acked)

	c.nodes[1].kill()
	require.NoError(t, os.WriteFile(c.path, inMemory, 0o600))
	oarlock(t, "node", c.path, "1").fails(t, exitServerConfig, `set kv.storage = "disk"`, c.stateDir(1))
}

func TestKeysOnDiskSurviveCrashesAndADeletedDatabase(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, keysOnDisk)
	cl, acked := c.connect(), ackedWrites{}
	c.write(cl, acked, "first", 50, 1000)
	c.stop()
	require.NoError(t, os.RemoveAll(c.stateDir(2)))
	for _, m := range c.conf.Members {
		c.start(m.ID)
	}
	c.write(cl, acked, "second", 5, 100)
	c.awaitCaughtUp(2, c.leader())
	oarlock(t, "verify", c.path, "--timeout", testTimeout.String()).succeeds(t)
	c.requireKept(cl, acked)
}

func TestRepairAndJoinNameTheKeysOnDisk(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, keysOnDisk)
	c.stop()
	require.NoError(t, os.WriteFile(filepath.Join(c.stateDir(1), "damage"), nil, 0o600))
	oarlock(t, "node", c.path, "1").fails(t, exitStorage, "the database is damaged")
	oarlock(t, "repair", c.path, "1").fails(t, exitFailed, c.stateDir(1)+" were not checked")
	dir := datadir.Dir(c.dataDir(1))
	require.NoError(t, errors.Join(os.RemoveAll(dir.Log()), os.RemoveAll(dir.Snapshots())))
	oarlock(t, "join", c.path, "1").fails(t, exitFailed, c.stateDir(1)+" holds the keys of a former store")
	require.NoError(t, os.RemoveAll(dir.State()))
	require.NoError(t, os.Mkdir(dir.State(), 0o700))
	oarlock(t, "join", c.path, "1").succeeds(t)
}

func TestStatusOfReplicasWithoutAState(t *testing.T) {
	t.Parallel()
	intact := client.GroupStatus{Group: 1, Upgrade: client.UpgradeStatus{Version: 1}}
	waiting := intact
	waiting.NoSnapshot = "the database is missing"
	answer := func(g client.GroupStatus) inspect.Answer {
		return inspect.Answer{Status: client.Status{Groups: []client.GroupStatus{g}}}
	}
	require.Equal(t, []raft.GroupID{1}, inspect.StatelessGroups([]inspect.Answer{answer(waiting), {Err: os.ErrDeadlineExceeded}}))
	require.Empty(t, inspect.StatelessGroups([]inspect.Answer{answer(intact), answer(waiting)}))
	require.NotNil(t, knownUpgrade(intact))
	require.Nil(t, knownUpgrade(waiting), "it cannot know whether the group is finalized")
}
