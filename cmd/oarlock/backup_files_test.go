package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestBackupAndRecoverKeepANewerBackupUnlessForced(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, other := startedCluster(t, 1), startedCluster(t, 1)
	file, stale := filepath.Join(t.TempDir(), "daily.backup"), filepath.Join(t.TempDir(), "stale")
	oarlock(t, "kv", "-c", c.path, "put", "k", "early").succeeds(t)
	c.nodes[1].kill()
	require.NoError(t, os.CopyFS(stale, os.DirFS(c.dataDir(1))))
	c.start(1)
	c.leader()
	oarlock(t, "kv", "-c", c.path, "put", "k", "late").succeeds(t)
	oarlock(t, "backup", c.path, file).succeeds(t)
	oarlock(t, "backup", c.path, file, "--full-speed").succeeds(t)
	newest, err := backup.CheckFile(file)
	require.NoError(t, err)
	g, err := c.group(1)
	require.NoError(t, err)
	require.Equal(t, newest.Taken, g.LastBackup)
	c.nodes[1].kill()

	recovery := []string{"recover", stale, "--to", file, "--confirm", c.conf.Cluster.String()}
	oarlock(t, recovery...).fails(t, exitFailed, "holds a newer backup", "--force")
	oarlock(t, "backup", other.path, file).fails(t, exitFailed, "holds a backup of cluster "+c.conf.Cluster.String(), "--force")
	kept, err := backup.CheckFile(file)
	require.NoError(t, err)
	require.Equal(t, newest, kept)

	oarlock(t, append(recovery, "--force")...).succeeds(t)
	oarlock(t, "backup", other.path, file, "--force").succeeds(t)
	kept, err = backup.CheckFile(file)
	require.NoError(t, err)
	require.Equal(t, other.conf.Cluster, kept.Cluster)
}

func TestBackupThroughAPipeIsRestoredAndCountsOnlyOnRequest(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old := startedCluster(t, 1)
	oarlock(t, "kv", "-c", old.path, "put", "k", "v").succeeds(t)
	var content string
	for _, flag := range []string{"--record=false", "--record"} {
		content = oarlock(t, "backup", old.path, "-", flag).succeeds(t)
		g, err := old.group(1)
		require.NoError(t, err)
		require.Equal(t, flag == "--record", !g.LastBackup.IsZero())
	}
	c := newTestCluster(t, 1)
	restore := exec.Command(binary, "init", c.path, "--from-backup", "-")
	restore.Stdin = strings.NewReader(content)
	out, err := restore.CombinedOutput()
	require.NoError(t, err, "%s", bytes.TrimSpace(out))
	c.start(1)
	c.leader()
	require.Equal(t, "v\n", oarlock(t, "kv", "-c", c.path, "get", "k").succeeds(t))
}
