package main

import (
	"fmt"
	"os"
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
)

// stoppedByLevel is how the last release refuses a state or an entry of the highest level.
var stoppedByLevel = fmt.Sprintf("it needs level %d of oarlock's rules", wire.LevelMax)

func TestServerOfTheLastReleaseStopsAtTheHighestLevelAndRepairsNothing(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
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

// oldTools runs the command of the last release against a server that has risen from that release's level.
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
				oldTools{newTestCluster(t, 1), releasedBinary(t, version), shards}.workAcrossTheRise()
			})
		}
	})
}

func (o oldTools) workAcrossTheRise() {
	t, dir := o.t, o.t.TempDir()
	plain, history, archived := filepath.Join(dir, "plain"), filepath.Join(dir, "history"), filepath.Join(dir, "archive")
	o.run("init", o.path).succeeds(t)
	o.startWith(1, exec.Command(o.command, "node", o.path, "1"))
	o.awaitFinalized()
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
		if source == plain {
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
		c.startWith(1, exec.Command(old, "node", c.path, "1"))
		c.write(c.connect(), written, "held", 1, 10)
		runToEnd(t, nil, old, "upgrade", "hold", c.path).succeeds(t)
		c.start(1)
		oarlock(t, "member", "wait", c.path).succeeds(t)
		rollback := []string{"rollback", c.path, file, "--other-cluster"}
		c.runConfirmed(rollback...).fails(t, exitFailed, "`oarlock upgrade release`")
		c.requireKept(c.connect(), written)
		c.requireLevel(compat.Level(version))

		oarlock(t, "upgrade", "release", c.path).succeeds(t)
		c.awaitHighestLevel()
		c.runConfirmed(rollback...).succeeds(t)
		c.requireKept(c.connect(), restored)
	})
}

func TestManualFinalizeOfTheLastReleaseStopsOnlyAnOperatorsFile(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const setting = "upgrade.manual_finalize = true"
	old, c := releasedBinary(t, "0.10.0"), newListCluster(t, "shop", 1) // Later releases lack the setting.
	first := runUntilTestEnds(t, exec.Command(old, c.args(1, c.settings(setting))...))
	c.awaitReady(1) // The current command reads the file that the release has written.
	generated, err := os.ReadFile(c.config(1))
	require.NoError(t, err)
	require.Contains(t, string(generated), "\nmanual_finalize = true")
	oarlock(t, "kv", "put", "key", "kept", "-c", c.config(1)).succeeds(t)

	// Either command lets a current server join.
	for id, command := range map[string]string{"2": binary, "3": old} {
		path := filepath.Join(t.TempDir(), "cluster.toml")
		joined := runToEnd(t, nil, command, "join", path, id, "--from", c.members[len("1@"):], "--address", unusedAddress(t))
		joined.succeeds(t)
		require.NotContains(t, joined.stderr, "warning")
		runUntilTestEnds(t, exec.Command(binary, "node", path, id)).awaitLog("data in")
		oarlock(t, "member", "add", path, id, "--learner").succeeds(t)
	}
	require.Zero(t, first.terminate())

	oarlock(t, c.args(1, c.settings(setting))...).fails(t, exitServerConfig, "manual_finalize", "`oarlock upgrade hold`")
	oarlock(t, c.args(1, "--set=upgrade.manual_finalize=true")...).fails(t, exitServerConfig, "`oarlock upgrade hold`")
	c.start(1, c.settings(""))
	awaitHighestLevel(t, c.config(1))
	require.Equal(t, "kept\n", oarlock(t, "kv", "get", "key", "-c", c.config(1)).succeeds(t))
}
