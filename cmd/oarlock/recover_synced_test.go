package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestRecoverOfAStoreWithoutSnapshotsGoesThroughTheApplication(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 2, keysOnDisk, func(c *config.Config) {
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes, c.Log.SegmentBytes = 16<<10, 16<<10, 64<<10
	})
	cl, acked := c.connect(), ackedWrites{}
	c.writeUntilCompacted(cl, acked)
	c.stop()
	require.Empty(t, c.snapshotFiles(1))
	require.Contains(t, oarlock(t, "log", "verify", c.dataDir(1)).succeeds(t), "in the state machine's own storage")

	file := filepath.Join(t.TempDir(), "backup")
	recoverTo := []string{"recover", "--to", file, "--confirm", c.conf.Cluster.String(), c.dataDir(1)}
	oarlock(t, recoverTo...).fails(t, exitFailed, "server 1 has no snapshot", "oarlock snapshot")
	require.NoFileExists(t, file)
	c.start(1)
	c.awaitAnswer(1)
	oarlock(t, "snapshot", c.path, "1").succeeds(t)
	c.stop()
	oarlock(t, append(recoverTo, "--scratch", c.dataDir(2))...).fails(t, exitUsage, "its writes would not be recovered")
	require.NoFileExists(t, file)
	oarlock(t, append(recoverTo, "--scratch", c.dataDir(1))...).succeeds(t)

	restored := newTestCluster(t, 1, keysOnDisk)
	oarlock(t, "init", restored.path, "--from-backup", file).succeeds(t)
	restored.start(1)
	restored.requireKept(restored.connect(), acked)
}

func TestReleaseDoesNotStartOnAStoreWithASyncPoint(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old := releasedBinary(t, release020)
	c := releasedCluster(t, old, 1)
	forRelease, err := os.ReadFile(c.path)
	require.NoError(t, err)
	keysOnDisk(c.conf)
	c.conf.Snapshots.LogBytes, c.conf.Snapshots.KeepBytes, c.conf.Log.SegmentBytes = 16<<10, 16<<10, 64<<10
	require.NoError(t, os.Remove(c.path))
	require.NoError(t, c.conf.Write(c.path))
	c.start(1)
	cl, acked := c.connect(), ackedWrites{}
	c.writeUntilCompacted(cl, acked)
	c.stop()
	require.Empty(t, c.snapshotFiles(1))

	oldPath := filepath.Join(filepath.Dir(c.path), "old.toml")
	require.NoError(t, os.WriteFile(oldPath, forRelease, 0o600))
	require.NotZero(t, c.startWith(1, exec.Command(old, "node", oldPath, "1")).awaitExit())
	t.Logf("the release:\n%s", c.nodes[1].log)
	c.start(1)
	c.requireKept(cl, acked)
}
