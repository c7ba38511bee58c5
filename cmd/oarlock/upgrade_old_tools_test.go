package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/compat"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// stoppedByLevel is how the last release refuses a state or an entry of the highest level.
var stoppedByLevel = fmt.Sprintf("it needs level %d of oarlock's rules", wire.LevelMax)

func TestServerOfTheLastReleaseStopsAtTheHighestLevelAndRepairsNothing(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		if compat.Level(version) == wire.LevelMax {
			t.Skip("the release has the highest level")
		}
		for _, storage := range []string{"memory", "disk"} {
			t.Run(storage, func(t *testing.T) {
				t.Parallel()
				stopAtTheHighestLevel(t, releasedBinary(t, version), storage)
			})
		}
	})
}

func stopAtTheHighestLevel(t *testing.T, old, storage string) {
	c := newTestCluster(t, 1, func(c *config.Config) { c.Log.Repair, c.KV.Storage = true, storage })
	startOld := func() *testNode { return c.startWith(1, exec.Command(old, "node", c.path, "1")) }
	runToEnd(t, nil, old, "init", c.path).succeeds(t)
	startOld()
	written := ackedWrites{}
	c.write(c.connect(), written, "release", 3, 10)
	c.start(1)
	c.awaitHighestLevel()
	for _, stage := range []string{"log", "snapshot"} {
		c.write(c.connect(), written, stage, 3, 10)
		if stage == "snapshot" {
			oarlock(t, "snapshot", c.path).succeeds(t)
		}
		c.nodes[1].kill()
		snapshots := c.snapshotFiles(1)
		stopped := startOld()
		require.NotZero(t, stopped.awaitExit())
		require.Contains(t, stopped.log.String(), stoppedByLevel)
		require.NotContains(t, stopped.log.String(), "damaged")
		require.NoFileExists(t, filepath.Join(c.dataDir(1), "repair"))
		if stage == "snapshot" {
			require.Contains(t, c.snapshotFiles(1), snapshots[len(snapshots)-1])
		}
		c.start(1)
		c.requireKept(c.connect(), written)
	}
}

// oldTools runs the command of the last release against a server that has risen to the highest level.
type oldTools struct {
	*testCluster
	command string
	shards  string // the name of a set, or ""
}

func (o oldTools) run(args ...string) commandResult {
	o.t.Helper()
	return runToEnd(o.t, []string{"OARLOCK_CONFIG=" + o.path}, o.command, args...)
}

// put sets the key in group 1 and in the set.
func (o oldTools) put(value string) {
	o.t.Helper()
	o.run("kv", "put", "key", value).succeeds(o.t)
	if o.shards != "" {
		o.run("kv", "--shards", o.shards, "put", "key", value).succeeds(o.t)
	}
}

func (o oldTools) requireValue(value string) {
	o.t.Helper()
	require.Equal(o.t, value+"\n", o.run("kv", "get", "key").succeeds(o.t))
	if o.shards != "" {
		require.Equal(o.t, value+"\n", o.run("kv", "--shards", o.shards, "get", "key").succeeds(o.t))
	}
}

// awaitArchive waits until an archive has everything that the cluster has executed, and enough full backups of
// each group.
func (o oldTools) awaitArchive(path string, fulls int) {
	o.t.Helper()
	now := time.Now()
	eventually(o.t, "the archive reaches the present", func() error {
		info, err := archive.Describe(o.t.Context(), archive.Directory(path))
		for _, group := range append(info.Others, info) {
			isCurrent := len(group.Ranges) > 0 && group.Ranges[len(group.Ranges)-1].To.After(now)
			if err == nil && (!isCurrent || len(group.Fulls) < fulls && group.Group != catalog.Group) {
				return fmt.Errorf("%+v", group)
			}
		}
		return err
	})
}

// Operators replace their clients and archivers last.
func TestCommandOfTheLastReleaseWorksAtTheHighestLevel(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		for name, shards := range map[string]string{"one group": "", "with shards": "users"} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				oldTools{newTestCluster(t, 1), releasedBinary(t, version), shards}.workAcrossTheRise(compat.Level(version))
			})
		}
	})
}

func (o oldTools) workAcrossTheRise(levelOfCommand uint64) {
	t, dir := o.t, o.t.TempDir()
	plain, history, archived := filepath.Join(dir, "plain"), filepath.Join(dir, "history"), filepath.Join(dir, "archive")
	o.run("init", o.path).succeeds(t)
	o.startHeldAtOldLevel(func(id raft.ServerID) { o.startWith(id, exec.Command(o.command, "node", o.path, "1")) })
	if o.shards != "" {
		o.run("shards", "create", o.shards, "--count", "2").succeeds(t)
	}
	o.put("before the rise")
	startArchiver := func() *testNode {
		return runUntilTestEnds(t, exec.Command(o.command, "archive", o.path, archived, "--interval", "100ms"))
	}
	archiver := startArchiver()
	tail := runUntilTestEnds(t, exec.Command(o.command, "log", "tail", o.path, "--from", "first", "--group", "1"))
	tail.awaitLog("before the rise")
	o.awaitArchive(archived, 1)

	o.start(1)
	o.run("upgrade", "release").succeeds(t)
	o.awaitHighestLevel()
	o.awaitArchive(archived, 2) // A full backup follows the rise.
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	archiver = startArchiver()
	o.put("kept")
	tail.awaitLog("kept")
	o.awaitArchive(archived, 2)
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	o.run("backup", history, "--history").succeeds(t)
	o.run("backup", plain).succeeds(t)
	o.run("state", "save", "--dir", filepath.Join(dir, "states")).succeeds(t)
	for _, command := range [][]string{{"status"}, {"member", "wait"}, {"verify"}, {"upgrade", "status"}, {"snapshot"}} {
		o.run(command...).succeeds(t)
	}

	for _, source := range []string{plain, history, archived} {
		o.run("backup", "--info", source).succeeds(t)
		o.run("backup", "--check", source).succeeds(t)
		o.put("lost")
		rollback := []string{"rollback", o.path, source, "--confirm", o.conf.Cluster.String()}
		if source == plain || levelOfCommand == wire.LevelMax {
			o.run(rollback...).succeeds(t)
		} else { // The command executes the entries of the key-value store itself, so it needs their level.
			o.run(rollback...).fails(t, exitFailed, stoppedByLevel)
			o.requireValue("lost")
			oarlock(t, rollback...).succeeds(t)
		}
		restored := oldTools{newTestCluster(t, 1), o.command, o.shards}
		restored.run("init", restored.path, "--from-backup", source).succeeds(t)
		restored.start(1).awaitLog("data in")
		for _, each := range []oldTools{o, restored} {
			oarlock(t, "member", "wait", each.path).succeeds(t)
			each.requireValue("kept")
			each.awaitHighestLevel()
		}
		restored.nodes[1].kill()
	}
}

func TestRollbackOfAHeldGroupToAHigherLevelNamesTheRelease(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		higher, file, restored := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup"), ackedWrites{}
		higher.write(higher.connect(), restored, "higher", 1, 10)
		oarlock(t, "backup", higher.path, file).succeeds(t)

		old, written := releasedBinary(t, version), ackedWrites{}
		c := releasedCluster(t, old, 1)
		c.startHeldAtOldLevel(func(id raft.ServerID) { c.startWith(id, exec.Command(old, "node", c.path, "1")) })
		c.write(c.connect(), written, "held", 1, 10)
		c.start(1)
		oarlock(t, "member", "wait", c.path).succeeds(t)
		rollback := []string{"rollback", c.path, file, "--other-cluster"}
		c.runConfirmed(rollback...).fails(t, exitFailed, "`oarlock upgrade release`")
		c.requireKept(c.connect(), written)
		c.requireLevel(oldLevel)

		oarlock(t, "upgrade", "release", c.path).succeeds(t)
		c.awaitHighestLevel()
		c.runConfirmed(rollback...).succeeds(t)
		c.requireKept(c.connect(), restored)
	})
}
