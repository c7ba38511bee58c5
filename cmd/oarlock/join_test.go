package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// unusedAddress returns a local address on which no process listens.
func unusedAddress(t *testing.T) string {
	t.Helper()
	return fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
}

func TestJoinRefusesTheIDOfARunningServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	dir := t.TempDir()
	path, serverAddress := filepath.Join(dir, "two.toml"), c.member(1).Address
	wrong := []string{"join", path, "1", "--from", serverAddress, "--address", unusedAddress(t)}
	for range 2 { // the first attempt must leave nothing behind that changes the second
		oarlock(t, wrong...).fails(t, exitFailed, "server 1 is running at "+serverAddress, "an id that has never been used", "to replace the store of server 1, stop that server first")
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	wrong[2] = "2"
	oarlock(t, wrong...).succeeds(t)

	// The refusal also works with a copy of the configuration file on a machine that has none of the server's data.
	copied := filepath.Join(t.TempDir(), "cluster.toml")
	content, err := os.ReadFile(c.path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(copied, content, 0o600))
	oarlock(t, "join", copied, "1").fails(t, exitFailed, "server 1 is running at "+serverAddress)
	require.NoDirExists(t, filepath.Join(filepath.Dir(copied), "data"))
}

func TestJoinFromARunningServerReusesALostMembersID(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	lost := c.followers()[0]
	c.nodes[lost].kill()
	from := c.member(c.followers()[1]).Address
	if c.followers()[1] == lost {
		from = c.member(c.leader()).Address
	}
	path := filepath.Join(t.TempDir(), "new.toml")
	out := oarlock(t, "join", path, formatID(lost), "--from", from).succeeds(t)
	require.Contains(t, out, fmt.Sprintf("oarlock member replace %s %d", path, lost))
	conf, err := config.Load(path)
	require.NoError(t, err)
	m, err := conf.Member(lost)
	require.NoError(t, err)
	require.Equal(t, c.member(lost).Address, m.Address, "it is where it was, unless --address says something else")
	moved := unusedAddress(t)
	other := filepath.Join(t.TempDir(), "moved.toml")
	oarlock(t, "join", other, formatID(lost), "--from", from, "--address", moved).succeeds(t)
	conf, err = config.Load(other)
	require.NoError(t, err)
	require.Equal(t, moved, conf.ClientAddresses()[lost])
}

func TestFailedJoinLeavesTheConfigUnchanged(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	dir := filepath.Dir(c.path)
	require.Equal(t, false, decoded[object](t, oarlock(t, "join", c.path, "4", "--address", unusedAddress(t), "--json"))["already_listed"])
	before, err := os.ReadFile(c.path)
	require.NoError(t, err)

	// The first join names another server's data directory, and the second names a path that cannot be created.
	address := unusedAddress(t)
	e := oarlock(t, "join", c.path, "5", "--address", address, "--data", filepath.Join("data", "4"))
	e.fails(t, exitFailed, "server 5", "already formatted", "nothing was changed", "choose a different data directory")
	require.Empty(t, e.stdout)
	inTheWay := filepath.Join(dir, "file")
	require.NoError(t, os.WriteFile(inTheWay, nil, 0o600))
	oarlock(t, "join", c.path, "5", "--address", address, "--data", filepath.Join("file", "5")).fails(t, exitFailed, "not a directory")
	after, err := os.ReadFile(c.path)
	require.NoError(t, err)
	require.Equal(t, string(before), string(after))
	out := oarlock(t, "join", c.path, "5", "--address", address, "--data", filepath.Join("data", "5")).succeeds(t)
	require.Contains(t, out, "added member 5 at "+address+" to "+c.path)

	path := filepath.Join(t.TempDir(), "six.toml")
	from := []string{"join", path, "6", "--from", c.member(1).Address, "--address", address, "--data"}
	oarlock(t, append(from, filepath.Join(inTheWay, "6"))...).fails(t, exitFailed, "not a directory")
	require.NoFileExists(t, path)
	oarlock(t, append(from, "data")...).succeeds(t)
}

// An interrupted join leaves a configuration file that lists the new member, but no store.
func TestInterruptedJoinCanBeRepeated(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	other := startedCluster(t, 1)
	address := unusedAddress(t)
	path := filepath.Join(t.TempDir(), "two.toml")
	from := []string{"join", path, "2", "--from", c.member(1).Address, "--address", address}
	for _, line := range [][]string{{"join", c.path, "2", "--address", address}, from} {
		oarlock(t, line...).succeeds(t)
		require.NoError(t, os.RemoveAll(filepath.Join(filepath.Dir(line[1]), "data", "2")))
		out := oarlock(t, line...).succeeds(t)
		require.Contains(t, out, "formatted server 2 in ")
		require.NotContains(t, out, "wrote ")
		require.NotContains(t, out, "added ")
		oarlock(t, line...).fails(t, exitFailed, "already formatted")
	}
	from[2] = "3"
	oarlock(t, from...).fails(t, exitUsage, path+" exists", "leave out --from", "or remove the file")
	from[2], from[4] = "2", other.member(1).Address
	oarlock(t, from...).fails(t, exitFailed, path+" exists", "a different cluster", "leave out --from", "or remove the file")
}
