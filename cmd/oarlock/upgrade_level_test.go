package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// stoppedByLevel is how 0.3.0 refuses version 1 at level 2.
const stoppedByLevel = "needs version 2000000000000000001"

func (c *testCluster) raiseLevel(flags ...string) commandResult {
	return oarlock(c.t, append([]string{"upgrade", "finalize", c.path, "--level", "2", "--confirm", c.conf.Cluster.String()}, flags...)...)
}

// requireLevel checks the level of every group.
func (c *testCluster) requireLevel(level uint64) {
	c.t.Helper()
	var views []upgradeView
	require.NoError(c.t, json.Unmarshal([]byte(oarlock(c.t, "upgrade", "status", c.path, "--json").succeeds(c.t)), &views))
	require.NotEmpty(c.t, views)
	for _, v := range views {
		require.Equal(c.t, level, v.Level, "group %d", v.Group)
	}
}

func TestClusterCanGoBackToLevel1ReleaseUntilItsLevelIsRaised(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	m := &mixedCluster{testCluster: newTestCluster(t, 3)}
	m.old = releasedBinary(t, release030)
	oarlock(t, "init", m.path).succeeds(t)
	m.startAs(1, binary)
	m.startAs(2, binary)
	m.startAs(3, m.old)
	m.awaitFinalized()
	var kept func()
	m.load, kept = m.startWriters(m.connect())
	oarlock(t, "leader", "transfer", m.path, "3").succeeds(t)
	m.requireLevel(1)
	m.raiseLevel().fails(t, exitFailed, "the leader runs oarlock 0.3.0")
	oarlock(t, "leader", "transfer", m.path, "1").succeeds(t)
	m.raiseLevel().fails(t, exitFailed, "server 3: its program lacks level 2")
	require.Contains(t, oarlock(t, "upgrade", "status", m.path).stderr, "level 1 is active; level 2 waits for members")
	m.raiseLevel("--level", "3").fails(t, exitUsage, "levels 1 and 2")

	m.restartAs(3, binary)
	oarlock(t, "upgrade", "finalize", m.path, "--confirm", m.conf.Cluster.String()).succeeds(t)
	status := oarlock(t, "status", m.path)
	require.NotContains(t, status.succeeds(t), "level 2")
	require.Contains(t, status.stderr, "level 2 is due")
	m.restartAs(2, m.old)
	m.restartAs(2, binary)

	require.Contains(t, m.raiseLevel("--hold").succeeds(t), "held")
	m.requireLevel(2)
	kept()
	m.requireRefusedAfterFinalizing(3, m.old)

	oarlock(t, "join", m.path, "4", "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))).succeeds(t)
	m.reloadConfig()
	m.startAs(4, m.old)
	oarlock(t, "member", "add", m.path, "4", "--learner").fails(t, exitFailed, "lacks level 2")
	runToEnd(t, nil, m.old, "member", "add", m.path, "4").fails(t, exitFailed, "lacks level 2")
	m.nodes[4].kill()
	delete(m.nodes, 4)
}

func TestReleaseStopsAtLevel2WithoutRepairingTheStore(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for _, storage := range []string{"memory", "disk"} {
		t.Run(storage, func(t *testing.T) {
			t.Parallel()
			c := startedCluster(t, 1, func(c *config.Config) { c.Log.Repair, c.KV.Storage = true, storage })
			old, written := releasedBinary(t, release030), ackedWrites{}
			for _, stage := range []string{"log", "snapshot"} {
				c.write(c.connect(), written, stage, 3, 10)
				if stage == "snapshot" {
					oarlock(t, "snapshot", c.path).succeeds(t)
				}
				require.Zero(t, c.nodes[1].terminate())
				stopped := c.startWith(1, exec.Command(old, "node", c.path, "1"))
				require.NotZero(t, stopped.awaitExit())
				require.Contains(t, stopped.log.String(), stoppedByLevel)
				require.NotContains(t, stopped.log.String(), "damaged")
				require.NoFileExists(t, filepath.Join(c.dataDir(1), "repair"))
				c.start(1)
				c.requireKept(c.connect(), written)
			}
		})
	}
}

func TestCommandOfAReleaseHandlesTheBackupsOfLevel2(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const archiverID raft.ServerID = 99 // the test cluster stops this process like a server
	c, dir := startedCluster(t, 1), t.TempDir()
	old, early := releasedBinary(t, release030), ackedWrites{}
	run := func(args ...string) { t.Helper(); runToEnd(t, nil, old, args...).succeeds(t) }
	plain, history, archived := filepath.Join(dir, "plain"), filepath.Join(dir, "history"), filepath.Join(dir, "archive")
	c.write(c.connect(), early, "early", 3, 10)
	run("backup", c.path, history, "--history")
	run("backup", c.path, plain)
	began := time.Now()
	archiver := c.startWith(archiverID, exec.Command(old, "archive", c.path, archived, "--interval", "100ms"))
	eventually(t, "the archive reaches the present", func() error {
		info, err := archive.Describe(t.Context(), archive.Directory(archived))
		if n := len(info.Ranges); n > 0 && info.Ranges[n-1].To.After(began) {
			return nil
		}
		return fmt.Errorf("%+v, %w", info, err)
	})
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	delete(c.nodes, archiverID)
	run("state", "save", c.path, "--dir", filepath.Join(dir, "states"))

	for _, source := range []string{plain, history, archived} {
		c.write(c.connect(), ackedWrites{}, "late", 1, 10)
		run("backup", "--check", source)
		rollback := []string{"rollback", c.path, source, "--confirm", c.conf.Cluster.String()}
		if source == history { // The command executes the entries of the key-value store itself, so it needs their level.
			runToEnd(t, nil, old, rollback...).fails(t, exitFailed, stoppedByLevel)
		}
		if source == plain {
			run(rollback...)
		} else {
			oarlock(t, rollback...).succeeds(t)
		}
		restored := newTestCluster(t, 1)
		run("init", restored.path, "--from-backup", source)
		restored.start(1)
		for _, one := range []*testCluster{c, restored} {
			one.requireKept(one.connect(), early)
			one.requireLevel(2)
			require.NotZero(t, oarlock(t, "kv", "-c", one.path, "get", "late/0").code)
		}
	}
}

func TestLevelIsDueOnlyIfEveryGroupCanReachIt(t *testing.T) {
	besideDueGroup := func(active, due uint64) string {
		var s levelSummary
		s.add(1, 2)
		s.add(active, due)
		return s.note()
	}
	require.Contains(t, besideDueGroup(1, 2), "level 2 is due: run `oarlock upgrade finalize --level 2` once no server has to go back to oarlock 0.3.0")
	require.Empty(t, besideDueGroup(1, 0), "a member of the other group runs 0.3.0")
	require.Contains(t, besideDueGroup(2, 0), "only some groups have level 2")
}

func TestCommandsNameTheLevel(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.raiseLevel().succeeds(t)
	require.Contains(t, oarlock(t, "upgrade", "status", c.path).stderr, "level 2 is active")
	require.Contains(t, c.raiseLevel("--level", "1").stderr, "level 2 is active; a level never falls")
	oarlock(t, "upgrade", "finalize", "2").fails(t, exitUsage, "write --level 2")
	for _, history := range []string{"--history=true", "--history=false"} {
		file := filepath.Join(t.TempDir(), "backup")
		oarlock(t, "backup", c.path, file, history).succeeds(t)
		require.EqualValues(t, 2, decoded[object](t, oarlock(t, "backup", "--info", "--json", file))["level"])
	}
}
