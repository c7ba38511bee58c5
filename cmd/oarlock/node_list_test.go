package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// runUntilTestEnds starts a process with additional environment variables, and shows its output if the test fails.
func runUntilTestEnds(t *testing.T, c *exec.Cmd, variables ...string) *testNode {
	n := runInBackground(t, c, func() error {
		c.Env = append(c.Env, variables...)
		return c.Start()
	})
	t.Cleanup(func() {
		n.kill()
		if t.Failed() {
			t.Logf("%s:\n%s", c, n.log)
		}
	})
	return n
}

// listCluster runs servers with `oarlock node --members`.
type listCluster struct {
	t                  *testing.T
	name, dir, members string
}

func newListCluster(t *testing.T, name string, size int) listCluster {
	port := testPorts(t, size)
	var members []string
	for i := range size {
		members = append(members, fmt.Sprintf("%d@127.0.0.1:%d", i+1, port+i))
	}
	return listCluster{t: t, name: name, dir: t.TempDir(), members: strings.Join(members, ",")}
}

func (c listCluster) data(id int) string { return filepath.Join(c.dir, fmt.Sprint(id)) }

func (c listCluster) config(id int) string { return filepath.Join(c.data(id), "cluster.toml") }

func (c listCluster) args(id int, flags ...string) []string {
	words := []string{"node", fmt.Sprint(id), "--members", c.members, "--data", c.data(id)}
	if c.name != "" {
		words = append(words, "--cluster", c.name)
	}
	return append(words, flags...)
}

func (c listCluster) start(id int, flags ...string) *testNode {
	return runUntilTestEnds(c.t, exec.Command(binary, c.args(id, flags...)...))
}

// awaitReady waits until a server has written its configuration file, and all servers are ready.
func (c listCluster) awaitReady(id int) {
	eventually(c.t, "the servers are ready", func() error {
		if result := oarlock(c.t, "member", "wait", c.config(id)); result.code != 0 {
			return fmt.Errorf("status %d: %s", result.code, result.stderr)
		}
		return nil
	})
}

func TestNodeRefusesInvalidFlagsOfAListAndWritesNothing(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	for _, mistake := range []struct {
		args []string
		code int
		want string
	}{
		{slices.Delete(c.args(1), 1, 2), exitServerUsage, "ID is missing"},
		{c.args(4), exitServerUsage, `ID "4" is not an id in --members`},
		{c.args(1, "cluster.toml"), exitServerUsage, "--members replaces CONFIG and --init"},
		{c.args(1, "-c", "cluster.toml"), exitServerUsage, "--members replaces CONFIG and --init"},
		{c.args(1, "--init"), exitServerUsage, "--members replaces CONFIG and --init"},
		{c.args(1, "--tls-key", "server.key"), exitServerUsage, "--set tls.key=FILE"},
		{c.args(1, "--cluster="), exitServerUsage, "--cluster is empty"},
		{[]string{"node", "1", "--members", c.members}, exitServerUsage, "--members needs --cluster NAME and --data DIR"},
		{c.args(1, "--members", c.members), exitServerUsage, "the flag is repeated"},
		{slices.Replace(c.args(1), 3, 4, c.members+","), exitServerUsage, "lacks a member before or after a comma"},
		{c.args(1, "--from-backup="), exitServerUsage, "--from-backup is empty"},
		{c.args(1, "--set", "log.repair"), exitServerUsage, `--set "log.repair" is not KEY=VALUE`},
		{c.args(1, "--set", "log.repiar=true"), exitServerConfig, `--set: config: log.repiar: unknown key`},
		{c.args(1, "--listen", "nowhere"), exitServerConfig, "member.1.listen"},
		{[]string{"node", "1", "--no-bootstrap"}, exitServerUsage, "--no-bootstrap needs --members"},
	} {
		oarlock(t, mistake.args...).fails(t, mistake.code, mistake.want)
	}
	require.NoDirExists(t, c.data(1))
}

func TestNodeOfAListTakesItsSettingsOnlyFromItsFlags(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 1)
	server := c.start(1, "--set", "logging.format=json", "--set", "logging.levels=raft=warn,info")
	c.awaitReady(1)
	require.NoError(t, server.cmd.Process.Signal(syscall.SIGHUP))
	server.awaitLog(`"levels":"raft=warn,info"`)
	require.Zero(t, server.terminate())

	oarlock(t, c.args(1, "--cluster", "other")...).fails(t, exitServerConfig, "cluster")
	server = c.start(1)
	c.awaitReady(1)
	server.awaitLog("level=INFO")
}

func TestNodeOfAListKeepsItsKeysOnDisk(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 2)
	first := c.start(1, "--set", "kv.storage=disk")
	first.awaitLog("waiting for server 2")
	require.NoDirExists(t, c.data(1))
	require.NotContains(t, first.log.String(), "data in")
	require.Equal(t, 1, strings.Count(first.log.String(), "level=WARN"), "the only warning says whom the server waits for")
	c.start(2)
	c.awaitReady(1)
	require.Zero(t, first.terminate())
	oarlock(t, c.args(1)...).fails(t, exitServerConfig, "keeps its keys on disk")
}

func TestNodeOfAListReplacesALostDiskOnlyWithTheFlag(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	c.start(1)
	c.start(2)
	third := c.start(3)
	c.awaitReady(1)
	oarlock(t, "kv", "-c", c.config(1), "put", "greeting", "hello").succeeds(t)
	third.kill()
	require.NoError(t, os.RemoveAll(c.data(3)))

	refused := oarlock(t, c.args(3)...)
	refused.fails(t, exitServerConfig, "--replace-disk")
	require.NoFileExists(t, c.config(3))
	advised := strings.Fields(regexp.MustCompile(`--replace-disk [0-9a-f-]{36}`).FindString(refused.stderr))
	require.Len(t, advised, 2, refused.stderr)
	oarlock(t, append(c.args(3), "--replace-disk=true")...).fails(t, exitServerUsage, "is not the id of a store")
	other := raft.StoreID{1}.String()
	oarlock(t, append(c.args(3), "--replace-disk", other)...).fails(t, exitServerConfig, advised[1])
	c.start(3, append(advised, "--no-bootstrap")...)
	c.awaitReady(3)
	require.Equal(t, "hello\n", oarlock(t, "kv", "-c", c.config(3), "get", "greeting").succeeds(t))
}

func TestNodeOfAListRestoresABackupUnlessBootstrapIsForbidden(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old := newListCluster(t, "shop", 1)
	old.start(1)
	old.awaitReady(1)
	oarlock(t, "kv", "-c", old.config(1), "put", "greeting", "hello").succeeds(t)
	file := filepath.Join(t.TempDir(), "daily.backup")
	oarlock(t, "backup", old.config(1), file).succeeds(t)

	c := newListCluster(t, "shop-2", 1)
	waiting := c.start(1, "--from-backup", file, "--no-bootstrap")
	waiting.awaitLog("holds no store")
	require.Zero(t, waiting.terminate())
	oarlock(t, c.args(1, "--from-backup", file+".typo")...).fails(t, exitServerConfig, "no such file")
	oarlock(t, c.args(1, "--from-backup", old.config(1))...).fails(t, exitServerConfig, "not a backup")
	require.NoFileExists(t, c.config(1))

	c.start(1, "--from-backup", file)
	c.awaitReady(1)
	require.Equal(t, "hello\n", oarlock(t, "kv", "-c", c.config(1), "get", "greeting").succeeds(t))
}

func TestCommandsSayThatAWaitingServerHasNoStore(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 2)
	first, second := c.start(1), c.start(2)
	c.awaitReady(1)
	second.kill()
	first.kill()
	require.NoError(t, os.RemoveAll(c.data(2)))
	second = c.start(2)
	second.awaitLog("waiting for server 1")
	status := oarlock(t, "status", c.config(1))
	require.Contains(t, status.stdout, "has no store yet; waiting for server 1")
	require.NotContains(t, status.stdout, "oarlock member")
	oarlock(t, "member", "replace", c.config(1), "2").fails(t, exitFailed, "server 2 has no store yet; nothing was changed", "oarlock recover")

	second.kill()
	oarlock(t, "member", "replace", c.config(1), "2").fails(t, exitFailed, "needs replace_store")
	second = c.start(2, "--no-bootstrap")
	second.awaitLog("If server 1 is lost, see docs/failures/get-data-back.md#recover-from-a-lost-majority")
	require.NotContains(t, oarlock(t, "status", c.config(1)).stdout, "member replace")
}

func TestServersThatListOnlyThemselvesAreAddedAndReplacedByCommands(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	members := strings.Split(c.members, ",")
	start := func(id int) *testNode {
		alone := c
		alone.members = members[id-1]
		n := alone.start(id, "--no-bootstrap")
		n.awaitLog(fmt.Sprintf("run `oarlock member replace %d`", id))
		return n
	}
	c.members = members[0]
	first := c.start(1)
	c.awaitReady(1)
	require.Zero(t, first.terminate())
	c.start(1, "--no-bootstrap")
	start(2)
	third := start(3)
	c.awaitReady(1)
	oarlock(t, "member", "add", c.address(1), members[1]+",").fails(t, exitUsage, `ID ""`)
	oarlock(t, "member", "add", "-c", c.address(1), members[1]+","+members[2]).succeeds(t)
	oarlock(t, "member", "wait", c.address(1)).succeeds(t)

	third.kill()
	require.NoError(t, os.RemoveAll(c.data(3)))
	start(3)
	awaitOutput(t, "settled", "member", "replace", c.address(1), "3")
}

func TestServerWritesItsFileOnceThatIsPossible(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 1)
	n := c.start(1)
	c.awaitReady(1)
	require.Zero(t, n.terminate())
	obstacle := c.config(1) + ".tmp"
	require.NoError(t, os.Remove(c.config(1)))
	require.NoError(t, os.MkdirAll(filepath.Join(obstacle, "content"), 0o700))
	c.start(1)
	awaitOutput(t, "cannot update", "status", c.address(1))

	require.NoError(t, os.RemoveAll(obstacle))
	eventually(t, "the problem ends", func() error {
		if status := oarlock(t, "status", c.address(1)); status.code != 0 || strings.Contains(status.stdout, "cannot update") {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	require.FileExists(t, c.config(1))
}
