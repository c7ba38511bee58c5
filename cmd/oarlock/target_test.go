package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func (c listCluster) address(id int) string { return addressesIn(c.members)[id-1] }

// awaitOutput repeats a command until it prints the given text.
func awaitOutput(t *testing.T, text string, args ...string) (result commandResult) {
	t.Helper()
	eventually(t, "the command prints "+text, func() error {
		result = oarlock(t, args...)
		if shown := result.stdout + result.stderr; !strings.Contains(shown, text) {
			return errors.New(shown)
		}
		return nil
	})
	return result
}

func TestConfigIsAnAddressOnlyIfNoFileHasThatName(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("saved:12", nil, 0o600))
	for text, want := range map[string][]string{
		"a:1": {"a:1"}, "[::1]:1, b:2,": {"[::1]:1", "b:2"}, "1@a:1,2@b:2": {"a:1", "b:2"},
		"saved:12": nil, "dir/a:1": nil, "a": nil, "a:1,b": nil, "a:1.toml": nil, ":1": nil, "4": nil, "": nil,
	} {
		require.Equal(t, want, addressesIn(text), text)
	}
}

func TestVariableWithAddressesCountsOnlyWithoutAFile(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(serversVariable, "a:1")
	chosen := func(name string) string {
		c, _, err := newRoot().Find([]string{name})
		require.NoError(t, err)
		return configFlag(c)
	}
	t.Setenv("OARLOCK_CONFIG", "missing.toml")
	require.Equal(t, "missing.toml", chosen("status"))
	t.Setenv("OARLOCK_CONFIG", "")
	require.Equal(t, "a:1", chosen("status"))
	require.Equal(t, defaultConfig, chosen("init"))
	require.NoError(t, os.WriteFile(defaultConfig, nil, 0o600))
	require.Equal(t, defaultConfig, chosen("status"))
}

func TestSilentAddressKeepsTheMeaningOfExitStatuses(t *testing.T) {
	t.Parallel()
	address := testcluster.Address(t)
	for command, code := range map[string]int{"kv get k": exitNoResult, "verify": exitNoResult, "log tail": exitNoResult, "status": exitFailed} {
		oarlock(t, append(strings.Fields(command), "-c", address, "--timeout", "50ms")...).fails(t, code, "no server answers", address)
	}
	oarlock(t, "repair", address, "1").fails(t, exitUsage, "not an address")
	oarlockWith(t, []string{serversVariable + "=no-port"}, "status").fails(t, exitUsage, "$"+serversVariable)
	require.Equal(t, oarlock(t, "--version").succeeds(t), oarlock(t, "version").succeeds(t))
}

// tlsFlags returns the flags of a server that uses the files of `oarlock certs`.
func (c listCluster) tlsFlags(more ...string) (flags []string) {
	for _, setting := range append(more, "tls.certificate=@/server-{id}.crt", "tls.key=@/server-{id}.key", "tls.authorities=@/ca.crt") {
		flags = append(flags, "--set", strings.Replace(setting, "@", c.dir, 1))
	}
	return flags
}

// as runs a command with a client's certificate from `oarlock certs`, and with the address of server 1 in the environment.
func (c listCluster) as(name string, args ...string) commandResult {
	files := filepath.Join(c.dir, "client-"+name)
	return oarlockWith(c.t, []string{
		"OARLOCK_TLS_CERTIFICATE=" + files + ".crt", "OARLOCK_TLS_KEY=" + files + ".key",
		"OARLOCK_TLS_AUTHORITIES=" + filepath.Join(c.dir, "ca.crt"), serversVariable + "=" + c.address(1),
	}, args...)
}

func TestEveryCommandNeedsOnlyAnAddressAfterTLSIsTurnedOn(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	servers := []*testNode{c.start(1), c.start(2)}
	waiting := awaitOutput(t, "servers [1 2] have no store yet", "status", c.address(1))
	require.Contains(t, waiting.stdout, c.address(3))
	require.NotRegexp(t, "oarlock (init|join)", waiting.stdout+waiting.stderr+oarlock(t, "status", c.data(1)).stderr)
	servers = append(servers, c.start(3))
	oarlock(t, "member", "wait", c.address(3)).succeeds(t)
	oarlock(t, "kv", "-c", c.data(2), "put", "a:1", "plain").succeeds(t)
	hidden := oarlockWith(t, []string{serversVariable + "=" + c.address(1), "OARLOCK_CONFIG=" + c.config(1)}, "status")
	require.Zero(t, hidden.code, "both variables name this cluster: %s", hidden.stderr)

	oarlock(t, "certs", c.dir, "--cluster", c.name, "--members", c.members, "--client", "ops", "--client", "app", "--client", "guest").succeeds(t)
	for i, server := range servers {
		require.Zero(t, server.terminate())
		c.start(i+1, c.tlsFlags("rights.admin=ops", "rights.write=app")...)
	}
	c.as("ops", "member", "wait").succeeds(t)
	oarlock(t, "status", c.address(1)).fails(t, exitFailed, "--tls-certificate")
	c.as("guest", "kv", "get", "a:1").fails(t, exitNoResult, "denied")
	c.as("app", "member", "remove", "3").fails(t, exitFailed, "denied")
	oarlock(t, "certs", c.dir, "--renew").succeeds(t)
	require.Equal(t, "plain\n", c.as("app", "kv", "get", "a:1").succeeds(t))
	out := t.TempDir()
	for _, command := range []string{
		"status", "status " + c.data(3), "member list", "leader show", "verify", "snapshot", "upgrade status", "lock l -- true",
		"log tail --no-follow --from first", "backup " + out + "/b", "rollback --confirm shop " + out + "/b", "state save --dir " + out + "/s",
		"member demote 3", "member remove 3", "shards list",
	} {
		c.as("ops", strings.Fields(command)...).succeeds(t)
	}
	c.as("ops", "rollback", "--confirm", "shoq", out+"/b").fails(t, exitUsage, "nothing was changed")
	c.as("ops", "member", "wait").succeeds(t)
	require.NotContains(t, c.as("ops", "status").stdout, c.address(3), "a removed server is still in the lists")
}

func TestCommandsFindTheSeparateClientAddressesOfAList(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 2)
	oarlock(t, "certs", c.dir, "--cluster", c.name, "--members", c.members, "--client", "ops").succeeds(t)
	addresses := []string{testcluster.Address(t), testcluster.Address(t)}
	start := func(id int) *testNode {
		return c.start(id, c.tlsFlags(fmt.Sprintf("member.%d.client_address=%s", id, addresses[id-1]))...)
	}
	first := start(1)
	start(2)
	for _, config := range []string{addresses[1], c.config(1), c.config(2), c.data(1)} {
		c.as("ops", "member", "wait", config).succeeds(t)
		c.as("ops", "kv", "-c", config, "put", "k", "v").succeeds(t)
		c.as("ops", "snapshot", config).succeeds(t)
	}

	// The file of server 1 has only the peer address of server 2, where every client is refused.
	for _, config := range []string{c.config(1), c.data(1)} {
		require.Zero(t, first.terminate())
		for command, proofOfWaiting := range map[string]string{"member wait": "not ready after", "leader step-down": "waiting up to"} {
			var waited commandResult
			eventually(t, command+" waits despite the refusal", func() error { // A busy machine may need a second attempt.
				waited = c.as("ops", append(strings.Fields(command), config, "--timeout", "3s")...)
				if !strings.Contains(waited.stderr, "refuse") || !strings.Contains(waited.stderr, proofOfWaiting) {
					return errors.New(waited.stderr)
				}
				return nil
			})
			waited.fails(t, exitFailed, "servers [1] do not answer, and servers [2] refuse this client at their peer addresses")
		}
		first = start(1)
		c.as("ops", "member", "wait", config).succeeds(t)
	}
}

func TestCommandsFollowAMovedServerAndExplainADeadLearner(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	c.start(1, "--set", "archive.retention=30d")
	c.start(2)
	third := c.start(3)
	c.awaitReady(1)
	conf, err := target{path: c.address(1)}.load(testcluster.Context(t))
	require.NoError(t, err)
	require.Equal(t, 30*24*time.Hour, conf.ArchiveOptions().Retention, "an archiver must not fall back to a shorter retention")

	require.Zero(t, third.terminate())
	c.members = strings.Replace(c.members, c.address(3), testcluster.Address(t), 1)
	third = c.start(3)
	oarlock(t, "member", "wait", c.config(1)).succeeds(t)
	awaitOutput(t, c.address(3), "member", "list", c.config(1))
	awaitOutput(t, "3 of 3", "status", c.config(1))

	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "backup", c.address(1), file).succeeds(t)
	oarlock(t, "member", "demote", c.address(1), "3").succeeds(t)
	third.kill()
	advice := "`oarlock member remove " + c.address(1) + " 3`"
	awaitOutput(t, advice, "member", "wait", c.address(1), "--timeout", "2s")
	oarlock(t, "verify", c.address(1)).fails(t, exitNoResult, advice)
	oarlock(t, "rollback", c.address(1), file, "--confirm", c.name).fails(t, exitFailed, advice)
}

func TestChangeProbesTheAddressInTheFileAndNotTheFollowedServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	text, err := os.ReadFile(c.path)
	require.NoError(t, err)
	unused := testcluster.Address(t)
	require.NoError(t, os.WriteFile(c.path, []byte(strings.Replace(string(text), c.member(3).Address, unused, 1)), 0o600))
	oarlock(t, "member", "address", c.path, "3", unused).fails(t, exitFailed, "does not answer at "+unused)
	oarlock(t, "member", "replace", c.path, "3").fails(t, exitFailed, "does not answer at "+unused)
}

func TestAddressNeverLeadsIntoAnotherHistoryOrCluster(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 3)
	unmounted := c
	unmounted.dir = t.TempDir()
	for _, disks := range []listCluster{c, unmounted} {
		servers := []*testNode{disks.start(1), disks.start(2), disks.start(3)}
		disks.awaitReady(1)
		for _, server := range servers {
			server.kill()
		}
	}
	recovered := oarlock(t, "recover", c.data(1), "--to", filepath.Join(t.TempDir(), "b"), "--confirm", c.name)
	require.Regexp(t, "(?s)create a new cluster from it: take these steps:.*as restore.backup", recovered.succeeds(t))
	require.NotContains(t, recovered.stdout+recovered.stderr, "oarlock init")
	require.NotContains(t, oarlock(t, "status", c.data(1)).stderr, "oarlock node")

	unmounted.start(1)
	c.start(2)
	c.start(3)
	status := awaitOutput(t, "one on servers [2 3]", "status", c.address(1))
	require.Contains(t, status.stdout, "one on servers [1]")
	require.NotRegexp(t, "replace|away", status.stdout+status.stderr)
	// The command waits only briefly for the other servers, so a busy machine may need several attempts.
	awaitOutput(t, "different history", "kv", "-c", c.address(1), "put", "k", "v").fails(t, exitNoResult)
	oarlock(t, "kv", "-c", c.address(2), "put", "k", "v").succeeds(t)

	other := newListCluster(t, "bank", 1)
	other.start(1)
	other.awaitReady(1)
	awaitOutput(t, "addresses of one cluster", "kv", "-c", c.address(2)+","+other.address(1), "put", "k", "v").fails(t, exitNoResult)
}

func TestCommandsStayOnTheGivenCopy(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, copied, separate := newListCluster(t, "shop", 1), newListCluster(t, "shop", 1), newListCluster(t, "shop", 1)
	server := c.start(1)
	c.awaitReady(1)
	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "backup", c.address(1), file).succeeds(t)
	oarlock(t, "kv", "-c", c.address(1), "put", "k", "v").succeeds(t)
	require.Zero(t, server.terminate())
	require.NoError(t, os.CopyFS(copied.data(1), os.DirFS(c.data(1))))
	for _, one := range []listCluster{c, copied, separate} {
		one.start(1)
		oarlock(t, "member", "wait", one.address(1)).succeeds(t)
	}
	oarlock(t, "rollback", copied.address(1), file, "--confirm", c.name).succeeds(t)
	oarlock(t, "kv", "-c", copied.address(1), "get", "k").fails(t, exitFailed)
	require.Equal(t, "v\n", oarlock(t, "kv", "-c", c.address(1), "get", "k").succeeds(t))

	// The command waits only briefly for the second address, so a busy machine may need several attempts.
	awaitOutput(t, "copies of one data directory", "snapshot", c.address(1)+","+copied.address(1)).fails(t, exitFailed)
	both := c.address(1) + "," + separate.address(1)
	awaitOutput(t, "different histories", "snapshot", both).fails(t, exitFailed)
	awaitOutput(t, "different histories", "status", both).fails(t, exitFailed, "server 1 at "+c.address(1), "server 1 at "+separate.address(1))
}

func TestFileOfACopyNeverLeadsToTheOriginals(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, copied := newListCluster(t, "shop", 3), newListCluster(t, "shop", 3)
	first := c.start(1)
	c.start(2)
	third := c.start(3)
	c.awaitReady(1)
	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "backup", c.address(1), file).succeeds(t)
	require.Zero(t, first.terminate())
	require.NoError(t, os.CopyFS(copied.data(1), os.DirFS(c.data(1))))
	c.start(1)
	c.awaitReady(1)
	copied.start(1)
	awaitOutput(t, copied.address(1), "status", copied.config(1))
	// The command waits only briefly for the originals, so a busy machine may need several attempts.
	awaitOutput(t, "server 1 runs twice", "rollback", copied.config(1), file, "--confirm", c.name, "--timeout", "10s").fails(t, exitFailed)
	for _, config := range []string{copied.config(1), copied.data(1)} {
		awaitOutput(t, "server 1 runs twice", "kv", "-c", config, "put", "k", "v").fails(t, exitNoResult)
	}
	oarlock(t, "kv", "-c", c.config(1), "put", "k", "v").succeeds(t)
	third.kill()
	oarlock(t, "leader", "show", c.config(1)).succeeds(t)
}

func TestDataDirectoryKeepsItsHistoryBesideAStray(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, stray := newListCluster(t, "shop", 3), newListCluster(t, "shop", 1)
	c.start(1)
	c.start(2)
	third := c.start(3)
	c.awaitReady(1)
	require.Zero(t, third.terminate())
	awaitOutput(t, "2 of 3", "status", c.config(1))
	stray.members = "1@" + c.address(3)
	stray.start(1)
	stray.awaitReady(1)
	for _, config := range []string{c.address(1), c.config(1), c.data(1), c.data(3)} {
		awaitOutput(t, "one on servers [1 2]", "status", config).fails(t, exitFailed, "two histories")
	}
	// The command waits only briefly for the other servers, so a busy machine may need several attempts.
	for _, config := range []string{c.config(1), c.data(1), c.data(3)} {
		awaitOutput(t, "is leader in term", "leader", "show", config).succeeds(t)
	}
	// Only the id 1 is ambiguous.
	all, file := c.address(1)+","+c.address(2)+","+c.address(3), filepath.Join(t.TempDir(), "backup")
	awaitOutput(t, "from server 2", "backup", all, file, "--server", "2").succeeds(t)
	awaitOutput(t, "different histories", "backup", all, file, "--server", "1").fails(t, exitFailed)
}
