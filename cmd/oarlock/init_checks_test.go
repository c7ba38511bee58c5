package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestInitIsRefusedWhileTheClusterRuns(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	lost := c.followers()[0]
	store := c.asMember(lost).Store
	c.nodes[lost].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(lost)))
	advice := []string{
		"the cluster already exists: server ", " answers at ", "and its membership lists server " + formatID(lost) + " with store " + store.String(), "nothing was changed",
		fmt.Sprintf("`oarlock join %s %d`", c.path, lost), fmt.Sprintf("`oarlock member replace %s %d`", c.path, lost),
	}
	for _, args := range [][]string{
		{"init", c.path, "--member", formatID(lost)},
		{"init", c.path, "--member", formatID(lost), "--force"},
		{"node", c.path, formatID(lost), "--init"},
		{"cluster", c.path, "3", "--init"},
	} {
		oarlock(t, args...).fails(t, exitFailed, advice...)
		require.NoDirExists(t, c.dataDir(lost))
	}
	// If no server answers, only the record of the first init shows that the cluster has run.
	for _, n := range c.nodes {
		n.kill()
	}
	oarlock(t, "init", c.path, "--member", formatID(lost)).fails(t, exitFailed, c.path+".formatted", "nothing was changed", "--force")
	oarlock(t, "init", c.path, "--member", formatID(lost), "--force").succeeds(t)
}

func TestRepeatedInitNeedsForceWhereverItCanKeepARecord(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, state := newTestCluster(t, 1), t.TempDir()
	require.NoError(t, os.Mkdir(c.path+".formatted", 0o700)) // Not even root can now write beside the file.
	repeat := func(state string, args ...string) commandResult {
		require.NoError(t, os.RemoveAll(c.dataDir(1)))
		return oarlockWith(t, []string{"XDG_STATE_HOME=" + state}, args...)
	}
	repeat(state, "init", c.path).succeeds(t)
	for _, args := range [][]string{{"init", c.path}, {"init", c.path, "--from-backup", "file"}, {"node", c.path, "1", "--init"}} {
		repeat(state, args...).fails(t, exitFailed, filepath.Join(state, "oarlock", "formatted"), "--force")
		require.NoDirExists(t, c.dataDir(1))
	}
	repeat(state, "init", c.path, "--force").succeeds(t)

	unrecorded := repeat(c.path, "init", c.path) // The state directory cannot be created either.
	require.Zero(t, unrecorded.code)
	require.Contains(t, unrecorded.stderr, "note: cannot record")
}

func TestInitIsRefusedIfTheConfigListsAddedMembers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "node", c.path, "1").fails(t, exitServerConfig, "only server is lost, restore a backup")
	oarlock(t, "init", c.path).succeeds(t)
	oarlock(t, "join", c.path, "2", "--address", unusedAddress(t)).succeeds(t)
	c.reloadConfig()
	for _, id := range []raft.ServerID{1, 2} {
		require.NoError(t, os.RemoveAll(c.dataDir(id)))
		join := fmt.Sprintf("`oarlock join %s %d`", c.path, id)
		oarlock(t, "init", c.path, "--member", formatID(id)).fails(t, exitFailed, "founder = false", join, "nothing was changed")
		oarlock(t, "node", c.path, formatID(id), "--init").fails(t, exitFailed, "founder = false", join)
		require.NoDirExists(t, c.dataDir(id))
		e := oarlock(t, "node", c.path, formatID(id))
		e.fails(t, exitServerConfig, "not formatted: "+c.dataDir(id), join, fmt.Sprintf("`oarlock member replace %s %d`", c.path, id))
		require.NotContains(t, e.stderr, "init")
	}
	oarlock(t, "init", c.path, "--member", "1", "--force").succeeds(t)
}

func TestNodeAdvisesRepeatingAnInterruptedJoin(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	require.NoError(t, os.MkdirAll(c.dataDir(2), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(c.dataDir(2), "joined"), nil, 0o600))
	e := oarlock(t, "node", c.path, "2")
	e.fails(t, exitServerConfig, "not formatted: "+c.dataDir(2), "an earlier `oarlock join` did not finish formatting the directory: repeat `oarlock join "+c.path+" 2`")
	require.NotContains(t, e.stderr, "init")
}

func TestInitialMembersCanBeFormattedOneByOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	for _, m := range c.conf.Members {
		oarlock(t, "init", c.path, "--member", formatID(m.ID)).succeeds(t)
		c.start(m.ID)
		c.awaitAnswer(m.ID)
	}
	c.leader()
}
