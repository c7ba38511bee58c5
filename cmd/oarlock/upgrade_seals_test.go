package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/compat"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// loadedCounter runs testdata/counter on three servers, under the load of testdata/adder.
type loadedCounter struct {
	*typedCluster
	adder *testNode
}

// The client, the archiver and the feed reader are those of the last release, and run from the beginning to the end.
func TestModelGoesBackUnderAHoldAndThenGetsSealsUnderLoadAndKillsInAMixedCluster(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		old, current := releasedModel(t, version, "counter", nil), buildModel(t, ".", "counter", "counter", nil)
		c, tools := startLoadedCounter(t, version, old)
		archived := filepath.Join(t.TempDir(), "archive")
		archiver := runUntilTestEnds(t, exec.Command(tools.command, "archive", c.path, archived, "--interval", "100ms"))
		tail := runUntilTestEnds(t, exec.Command(tools.command, "log", "tail", c.path, "--group", "1", "--json"))

		tools.run("upgrade", "hold").succeeds(t)
		for _, program := range []string{current, old, current} {
			c.killEachAndStart(program)
			tools.run("verify").succeeds(t)
			c.requireLevel(compat.Level(version))
		}
		tools.run("upgrade", "release").succeeds(t)
		c.awaitHighestLevel()
		c.killEachAndStart(current)
		for _, command := range []string{"snapshot", "verify", "status"} {
			tools.run(command).succeeds(t)
			c.awaitMoreCommands()
		}

		require.Zero(t, c.adder.terminate(), "%s", c.adder.log)
		total := &counterCluster{typedCluster: c.typedCluster, groups: []raft.GroupID{raft.DefaultGroup}, total: c.answered()}
		total.requireTotals()
		_, last, err := c.connect().ProposeIndexed(t.Context(), c.marshal(1))
		require.NoError(t, err)
		total.total++
		tail.awaitLog(fmt.Sprintf(`"index":%d,`, last))
		tools.awaitArchive(archived, 1)
		require.Zero(t, archiver.terminate(), "%s", archiver.log)

		plain, history := filepath.Join(t.TempDir(), "plain"), filepath.Join(t.TempDir(), "history")
		tools.run("backup", history, "--history").succeeds(t)
		tools.run("backup", plain).succeeds(t)
		_, seals := readSeals(t, history)
		require.NotZero(t, seals)
		trust, _ := readSeals(t, plain)
		require.NotZero(t, trust.Build)
		for _, source := range []string{archived, history, plain} {
			total.requireRestored(tools.command, source, current)
		}
	})
}

func startLoadedCounter(t *testing.T, release, program string) (*loadedCounter, oldTools) {
	command, adder := releasedBinary(t, release), releasedProgram(t, release, "adder")
	c := &loadedCounter{typedCluster: &typedCluster{testCluster: releasedCluster(t, command, 3), running: map[raft.ServerID]string{}}}
	c.startNew(func(id raft.ServerID) { c.startAs(program, id) })
	c.adder = runUntilTestEnds(t, exec.Command(adder, c.path))
	c.awaitMoreCommands()
	return c, oldTools{testCluster: c.testCluster, command: command}
}

func (c *loadedCounter) answered() int { return strings.Count(c.adder.log.String(), "\n") }

func (c *loadedCounter) awaitMoreCommands() {
	c.t.Helper()
	c.adder.awaitLog(fmt.Sprintf("\n%d\n", c.answered()+20))
}

// killEachAndStart replaces the program of each server by a kill. The second one is the leader at that time.
func (c *loadedCounter) killEachAndStart(program string) {
	c.t.Helper()
	for _, m := range c.conf.Members {
		c.t.Logf("killing server %d, and starting it as %s", m.ID, filepath.Base(program))
		if m.ID == 2 {
			c.makeLeader(m.ID)
		}
		c.nodes[m.ID].kill()
		requireNoDivergenceLogged(c.t, c.nodes[m.ID].log.String())
		c.awaitMoreCommands()
		c.startAs(program, m.ID)
		oarlock(c.t, "member", "wait", c.path).succeeds(c.t)
	}
}

// requireRestored prepares a new cluster from a backup with the given command, and checks its counter.
func (c *counterCluster) requireRestored(command, source, program string) {
	t, restored := c.t, *c
	restored.typedCluster = &typedCluster{testCluster: newTestCluster(t, 1), running: map[raft.ServerID]string{}}
	runToEnd(t, nil, command, "init", restored.path, "--from-backup", source).succeeds(t)
	restored.startAs(program, 1)
	restored.requireTotals()
	restored.nodes[1].kill()
}

// readSeals returns the trust in a backup's snapshot, and the number of seals among its entries.
func readSeals(t *testing.T, path string) (_ wire.Trust, seals int) {
	file, err := os.Open(path)
	require.NoError(t, err)
	defer func() { require.NoError(t, file.Close()) }()
	r, err := backup.NewReader(file)
	require.NoError(t, err)
	var at wire.Applied
	if r.Info().Snapshot.Index != 0 {
		at, _, err = apply.ReadHeader(r)
		require.NoError(t, err)
	}
	for {
		b, err := r.Next()
		if errors.Is(err, io.EOF) {
			return at.Trust, seals
		}
		require.NoError(t, err)
		if m, ok := apply.MarkOf(b); ok && m.Seal != nil {
			seals++
		}
	}
}
