package main

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// clusterAtLevel1 must start before the cluster whose backups it takes, because a backup must not be ahead of it.
func clusterAtLevel1(t *testing.T) *testCluster {
	t.Helper()
	c := startedCluster(t, 1, func(conf *config.Config) { conf.Upgrade.ManualFinalize = true })
	c.runConfirmed("upgrade", "finalize", c.path).succeeds(t)
	c.write(c.connect(), ackedWrites{}, "filler", 100, 1)
	return c
}

func TestOnlyTheCommandRollsLevel1BackToAKeyValueBackupOfLevel2(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	target := clusterAtLevel1(t)
	source, dir := startedCluster(t, 1), t.TempDir()
	plain, history := filepath.Join(dir, "plain"), filepath.Join(dir, "history")
	source.awaitFinalized()
	oarlock(t, "kv", "-c", source.path, "put", "key", "first").succeeds(t)
	oarlock(t, "backup", source.path, plain).succeeds(t)
	oarlock(t, "kv", "-c", source.path, "put", "key", "second").succeeds(t)
	oarlock(t, "backup", source.path, history, "--history").succeeds(t)
	first, err := backup.CheckFile(plain)
	require.NoError(t, err)
	source.requireLevel(2)

	_, err = config.Rollback(testcluster.Context(t), target.connect(), plain, config.RollbackOptions{OtherCluster: true})
	require.ErrorContains(t, err, "the backup has level 2")
	target.runConfirmed("rollback", target.path, plain).fails(t, exitFailed, "--other-cluster")
	for _, c := range []struct{ file, until, want string }{
		{plain, "", "first"}, {history, "", "second"}, {history, fmt.Sprint(first.Last), "first"},
	} {
		target.runConfirmed("rollback", target.path, c.file, "--other-cluster", "--until", c.until).succeeds(t)
		require.Equal(t, c.want+"\n", oarlock(t, "kv", "-c", target.path, "get", "key").succeeds(t))
	}
	target.nodes[1].kill()
	target.start(1)
	require.Equal(t, "first\n", oarlock(t, "kv", "-c", target.path, "get", "key").succeeds(t))
	target.requireLevel(1)
}

func TestShardsAtLevel1TakeKeyValueBackupsOfLevel2(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	target := clusterAtLevel1(t)
	for _, shard := range target.createKeyValueShards("users", 2).All() {
		target.write(shard, ackedWrites{}, "filler", 40, 1)
	}
	source, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "set")
	ahead := source.createKeyValueShards("users", 2).Shard(1)
	source.write(ahead, ackedWrites{}, "filler", 100, 1) // The target's shard is then behind, and needs a new group.
	archived := source.archiveWrite(source.loadCatalog().Set("users").Groups[1], "a")
	source.appendToShards("users", "b")
	oarlock(t, "backup", source.path, file, "--history").succeeds(t)
	source.requireLevel(2)

	before := target.loadCatalog().Set("users").Groups
	target.runConfirmed("rollback", target.path, file, "--other-cluster").succeeds(t)
	require.Equal(t, []string{"abc", "abc"}, target.appendToShards("users", "c"))
	after := target.loadCatalog().Set("users").Groups
	require.NotEqual(t, before[1], after[1])
	target.runConfirmed("rollback", target.path, archived, "--other-cluster", "--group", "users/1").succeeds(t)
	require.Equal(t, []string{"abcd", "ad"}, target.appendToShards("users", "d"))

	target.interruptRecovery(catalog.Recover{Group: after[0], Server: 1})
	target.runConfirmed("recover", target.path, "--group", "users/0", "--from-backup", file, "--other-cluster").succeeds(t)
	require.Equal(t, []string{"abe", "ade"}, target.appendToShards("users", "e"))
	target.requireLevel(1)
}
