package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// holder runs commands with a secret or a token in the environment.
type holder struct {
	t    *testing.T
	line string
}

func newHolder(t *testing.T) holder {
	return holder{t, strings.TrimSpace(oarlock(t, "secret").succeeds(t))}
}

func (h holder) variable() string { return secret.Variable + "=" + h.line }

func (h holder) run(args ...string) commandResult {
	h.t.Helper()
	return oarlockWith(h.t, []string{h.variable()}, args...)
}

func (h holder) token(name string, flags ...string) holder {
	return holder{h.t, strings.TrimSpace(h.run(append([]string{"secret", "--client", name}, flags...)...).succeeds(h.t))}
}

func (h holder) start(args ...string) *testNode {
	return runUntilTestEnds(h.t, exec.Command(binary, args...), h.variable(), "OARLOCK_LOG=debug")
}

func TestServerOnANetworkStartsNeitherWithoutTheSecretNorWithAToken(t *testing.T) {
	t.Parallel()
	path := writeEditedConfig(t, `"127.0.0.1:4502"`, `"192.0.2.7:4502"`)
	oarlock(t, "node", path, "1").fails(t, exitServerConfig, path+":", "there is no TLS", "`oarlock secret`", "cluster.insecure = true")
	token := newHolder(t).token("app")
	token.run("node", path, "1").fails(t, exitServerConfig, `$OARLOCK_SECRET is the token of "app"`)
	token.run("secret", "--client", "admin").fails(t, exitUsage, "cannot stand in for the secret")
	holder{t, "password"}.run("node", path, "1").fails(t, exitServerConfig, "cannot be a password")
	oarlock(t, "secret", "--client", "app").fails(t, exitUsage, "needs the servers' secret")
	oarlock(t, "secret", "--admin").fails(t, exitUsage, "needs --client")
}

func TestSecretMakesItsOutputFilePrivate(t *testing.T) {
	t.Parallel()
	servers := newHolder(t)
	for _, flags := range []string{"", "--client app"} {
		path := filepath.Join(t.TempDir(), "secret.txt")
		runToEnd(t, []string{servers.variable()}, "sh", "-c", `umask 022 && "$0" secret `+flags+` >"$1"`, binary, path).succeeds(t)
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.NotZero(t, info.Size())
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	}
}

func TestCommandsNameTheCauseOfARefusal(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, servers, other := newListCluster(t, "shop", 2), newHolder(t), newHolder(t)
	address := c.members[len("1@"):strings.Index(c.members, ",")]
	first := servers.start(c.args(1, "--set", "rights.write=app")...)
	first.awaitLog("waiting for server 2")
	wrong := other.start(c.args(2)...)
	first.awaitLog("has another secret")
	wrong.awaitLog("has another secret")
	require.NoDirExists(t, filepath.Join(c.data(1), "log"), "a peer with another secret is not an empty one")
	wrong.kill()
	second := servers.start(c.args(2, "--set", "rights.write=app")...)
	servers.run("member", "wait", address).succeeds(t)

	app := servers.token("app")
	app.run("kv", "put", "-c", address, "k", "v").succeeds(t)
	app.run("backup", address, filepath.Join(t.TempDir(), "b")).fails(t, exitFailed, `the token of "app" has only the right to write`)
	for _, target := range []string{address, c.config(1)} {
		for _, stranger := range []holder{other, other.token("app")} {
			result := stranger.run("status", target)
			require.NotZero(t, result.code)
			require.Contains(t, result.stdout+result.stderr, "the server has another secret", target)
		}
	}
	oarlock(t, "kv", "get", "-c", address, "k", "--timeout", "1s").fails(t, exitNoResult, "$OARLOCK_SECRET")
	for _, command := range [][]string{{"bootstrap", "--timeout", "1s"}, {"member", "list", "--timeout", "1s"}, {"member", "wait", "--timeout", "1s"}, {"status"}} {
		for _, target := range []string{address, c.config(1)} {
			result := oarlock(t, append(command, target)...)
			require.NotZero(t, result.code)
			require.Contains(t, result.stdout+result.stderr, "$OARLOCK_SECRET", "%s %s", command, target)
		}
	}

	connected, err := client.New(client.Options{Servers: []string{address}, Secret: secret.Text(app.line)})
	require.NoError(t, err)
	defer func() { _ = connected.Close() }() // The servers refuse to end its session.
	members := func() string {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := connected.Members(ctx)
		return fmt.Sprint(err)
	}
	testcluster.Wait(t, "a connection", func() bool { return members() == "<nil>" })
	const revoked = "the token is probably revoked"
	require.Equal(t, "revoked app on servers 1, 2\n", servers.run("revoke", "-c", address, app.line).succeeds(t))
	app.run("member", "wait", address).fails(t, exitFailed, revoked, `"app"`)
	testcluster.Wait(t, "the refusal", func() bool { return strings.Contains(members(), revoked) })
	for _, command := range [][]string{{"bootstrap"}, {"member", "list"}, {"status"}, {"kv", "get", "k", "--timeout", "1s", "-c"}} {
		for _, target := range []string{address, c.config(1)} {
			result := app.run(append(command, target)...)
			require.NotZero(t, result.code)
			require.Contains(t, result.stdout+result.stderr, revoked, "%s %s", command, target)
			require.NotContains(t, result.stdout+result.stderr, "client address")
		}
	}

	second.kill()
	other.start(c.args(2)...).awaitLog("has another secret")
	require.Regexp(t, `(?m)^2 .*the server has another secret`, servers.run("status", c.config(1)).stdout)
}

func TestSecretAppearsInNoOutputAndNoFile(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, servers := newListCluster(t, "shop", 1), newHolder(t)
	address, joined := c.members[len("1@"):], filepath.Join(c.dir, "joined.toml")
	nodes := []*testNode{servers.start(c.args(1, "--set", "archive.directory="+filepath.Join(c.dir, "archive"))...)}
	admin := servers.token("admin", "--admin")
	seen := make(map[string]string)
	run := func(args ...string) {
		result := admin.run(args...)
		result.succeeds(t)
		seen[strings.Join(args, " ")] = result.stdout + result.stderr
	}
	run("member", "wait", address)
	run("kv", "put", "-c", address, "k", "v")
	run("join", joined, "2", "--from", address, "--address", unusedAddress(t), "--data", "2")
	nodes = append(nodes, servers.start("node", joined, "2"))
	nodes[1].awaitLog("secret in use")
	run("member", "add", joined, "2")
	run("backup", address, filepath.Join(c.dir, "all.backup"))
	run("member", "list", address, "--json")
	seen["status"] = admin.run("status", address, "--json").stdout
	require.Contains(t, seen["status"], address)
	for i, n := range nodes {
		require.Zero(t, n.terminate())
		seen[fmt.Sprint("server ", i+1)] = n.cmd.String() + n.log.String()
	}
	require.NoError(t, filepath.WalkDir(c.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		seen[path] = string(content)
		return err
	}))
	require.NotContains(t, seen[joined], "\ninsecure")
	for _, encoded := range []string{servers.line[len("oarlock-secret-"):], admin.line[len("oarlock-token-admin-"):]} {
		decoded, err := base64.RawURLEncoding.DecodeString(encoded)
		require.NoError(t, err)
		for where, text := range seen {
			require.False(t, strings.Contains(text, encoded[:16]) || strings.Contains(text, string(decoded[:16])), where)
		}
	}
}

func TestPlainServersOfTheLastReleaseReachTheSecretAndRotateItWithoutAFailedWrite(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		m := newMixedCluster(t, version, 0)
		m.startNew(m.startOld)
		oarlock(t, "upgrade", "hold", m.path).succeeds(t) // The servers go back to the release below.
		var ofClients atomic.Pointer[secret.Secret]
		load, kept := m.startWriters(m.connect(func(o *client.Options) {
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				return ofClients.Load().Over(new(node.TCP).Dial, false)(ctx, address)
			}
		}))
		// restartAll stops each server as leader, so that the clients must connect anew.
		restartAll := func(program string, servers, operator holder, insecure bool) {
			conf, err := config.Load(m.path)
			require.NoError(t, err)
			conf.Insecure = insecure
			require.NoError(t, os.Remove(m.path))
			require.NoError(t, conf.Write(m.path))
			for id := raft.ServerID(1); id <= 3; id++ {
				eventually(t, "the transfer succeeds", func() error {
					if result := operator.run("leader", "transfer", m.path, formatID(id)); result.code != 0 {
						return fmt.Errorf("status %d: %s", result.code, result.stderr)
					}
					return nil
				})
				require.Zero(t, m.nodes[id].terminate())
				m.nodes[id] = runUntilTestEnds(t, exec.Command(program, "node", m.path, formatID(id)), servers.variable())
				operator.run("member", "wait", m.path).succeeds(t)
				m.awaitMoreWrites(load)
			}
		}
		moveClients := func(token holder) {
			parsed, err := secret.Parse(token.line, "the token")
			require.NoError(t, err)
			ofClients.Store(parsed)
		}
		old, fresh := newHolder(t), newHolder(t)
		restartAll(binary, old, old, true)
		require.Contains(t, old.run("status", m.path).stdout, "cluster.insecure still lets anyone connect")
		moveClients(old.token("app", "--admin"))
		restartAll(m.old, old, old, false) // The two releases share the secret, and the release admits an admin token.
		require.NotContains(t, old.run("status", m.path).succeeds(t), "insecure")
		require.NotZero(t, oarlock(t, "kv", "get", "-c", m.path, "k", "--timeout", "300ms").code)

		restartAll(binary, holder{t, fresh.line + "," + old.line}, old, false)
		moveClients(fresh.token("app"))
		restartAll(binary, fresh, fresh, false)
		kept()
		old.token("app").run("member", "wait", m.path).fails(t, exitFailed, "has another secret")
	})
}

func TestRestoreKeepsTheRevocationsOfTheBackupAndThoseBesideTheSecret(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, servers, dir := newListCluster(t, "shop", 1), newHolder(t), t.TempDir()
	secretFile, backupFile := filepath.Join(dir, "secret.txt"), filepath.Join(dir, "backup")
	require.NoError(t, os.WriteFile(secretFile, []byte(servers.line), 0o600))
	start := func() *testNode {
		server := runUntilTestEnds(t, exec.Command(binary, c.args(1)...), secret.FileVariable+"="+secretFile)
		servers.run("member", "wait", c.address(1)).succeeds(t)
		return server
	}
	restore := func(old *testNode) *testNode {
		require.Zero(t, old.terminate())
		require.NoError(t, os.RemoveAll(c.data(1)))
		require.NoError(t, os.Mkdir(c.data(1), 0o700))
		content, err := os.ReadFile(backupFile)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(c.data(1), "restore.backup"), content, 0o600))
		return start()
	}
	server := start()
	servers.run("revoke", "-c", c.address(1), "early").succeeds(t)
	servers.run("backup", c.address(1), backupFile).succeeds(t)
	require.NoError(t, os.WriteFile(secretFile+".revoked", []byte("late\n"), 0o600))

	restore(server)
	for _, name := range []string{"early", "late"} {
		servers.token(name).run("kv", "put", "-c", c.address(1), "k", "v", "--timeout", "1s").fails(t, exitNoResult, "the token is probably revoked")
	}
	servers.token("app").run("kv", "put", "-c", c.address(1), "k", "v").succeeds(t)
	require.Contains(t, servers.run("member", "wait", c.address(1)).stderr, "repeat `oarlock revoke NAME`")
}
