package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func TestRunningServersShutOutLeakedCertificatesAndAcceptTheNewOnes(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newSigner(t)
	port := testPorts(t, 2)
	c := newTestCluster(t, 2, func(conf *config.Config) {
		for i := range conf.Members {
			conf.TLS = s.sign(strconv.Itoa(i+1), config.ServerURI(conf.Cluster))
			conf.Members[i].ClientAddress = "127.0.0.1:" + strconv.Itoa(port+i)
		}
		conf.TLS.Certificate, conf.TLS.Key = filepath.Join(s.Dir, "{id}.crt"), filepath.Join(s.Dir, "{id}.key")
		conf.Rights.Admin = []string{"app:ops"}
	})
	ops, unlisted := clientFlags(s.sign("ops", "app:ops")), clientFlags(s.sign("guest", "app:guest"))
	oarlock(t, "init", c.path).succeeds(t)
	one, two := c.start(1), c.start(2)
	wait := func(flags []string) commandResult { return oarlock(t, append(flags, "member", "wait", c.path)...) }
	wait(ops).succeeds(t)

	denied := wait(unlisted)
	denied.fails(t, exitFailed, "refuses this client", "permission denied", "app:guest")
	require.NotContains(t, denied.stderr, "not answer")
	require.NotContains(t, denied.stderr, "not ready after")
	one.awaitLog(`msg="request denied"`)
	one.awaitLog("app:guest")

	revoked := c.conf.TLS.Authorities + ".revoked"
	require.NoError(t, os.WriteFile(revoked, []byte("guest\n"), 0o600))
	one.awaitLog("revoked names in use")
	two.awaitLog("revoked names in use")
	wait(unlisted).fails(t, exitFailed, "refuses this client", "bad certificate")
	oarlock(t, append(unlisted, "status", c.path)...).fails(t, exitFailed, "refuses this client", "bad certificate")

	revoke := func(args ...string) commandResult {
		return oarlock(t, slices.Concat(ops, []string{"revoke", "-c", c.path}, args)...)
	}
	revoke(filepath.Join(s.Dir, "2.crt")).fails(t, exitUsage, "not a client's certificate")
	revoke("2").fails(t, exitFailed, "matches a server's certificate")
	revoke(filepath.Join(s.Dir, "ops.crt")).fails(t, exitFailed, "the credentials of this call")
	require.Contains(t, revoke(filepath.Join(s.Dir, "guest.crt")).succeeds(t), "revoked serial=")
	revoke("--lift", "guest").succeeds(t)
	wait(unlisted).fails(t, exitFailed, "bad certificate")
	revoke("--lift", filepath.Join(s.Dir, "guest.crt")).succeeds(t)
	wait(unlisted).fails(t, exitFailed, "permission denied")

	require.NoError(t, os.WriteFile(revoked, []byte("guest\n2\n"), 0o600))
	one.awaitLog("closing the connection of a revoked certificate")
	oarlock(t, append(ops, "kv", "-c", c.path, "--timeout", "1s", "put", "k", "v")...).fails(t, exitNoResult)

	renewed := s.sign("2b", config.ServerURI(c.conf.Cluster))
	require.NoError(t, os.Rename(renewed.Certificate, filepath.Join(s.Dir, "2.crt")))
	require.NoError(t, os.Rename(renewed.Key, filepath.Join(s.Dir, "2.key")))
	wait(ops).succeeds(t)
}

func TestRevokeWorksWithoutAMajorityAndNamesTheServersThatItHasMissed(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, servers := newListCluster(t, "shop", 2), newHolder(t)
	revoke := func(h holder, args ...string) commandResult {
		return h.run(append([]string{"revoke", "-c", c.address(1)}, args...)...)
	}
	servers.start(c.args(1)...)
	second := servers.start(c.args(2)...)
	servers.run("member", "wait", c.address(1)).succeeds(t)
	revoke(servers.token("app"), "laptop").fails(t, exitFailed, "--admin")
	revoke(servers.token("ops", "--admin"), "OPS").fails(t, exitFailed, "the credentials of this call")
	revoke(servers, "a b").fails(t, exitFailed, "revokes nothing")
	revoke(servers, servers.line).fails(t, exitUsage, "rotate the secret")
	revoke(servers, c.address(2)).fails(t, exitUsage, "write -c")
	revoke(servers, "--lift", "laptop").fails(t, exitFailed, "never revoked")

	second.kill()
	revoke(servers, "laptop").fails(t, exitNoResult, "server 2 may still admit the client")
	require.Regexp(t, `^laptop # revoked at 20.*\n$`, revoke(servers).succeeds(t))
	servers.start(c.args(2)...)
	servers.run("member", "wait", c.address(1)).succeeds(t)
	testcluster.Wait(t, "the refusal", func() bool {
		return strings.Contains(servers.token("laptop").run("status", c.address(2)).stderr, "probably revoked")
	})
	require.Equal(t, "lifted the revocation of laptop on servers 1, 2\n", revoke(servers, "--lift", "laptop").succeeds(t))
	require.Empty(t, revoke(servers).succeeds(t))
	servers.token("laptop").run("kv", "put", "-c", c.address(2), "k", "v").succeeds(t)
}

func TestClusterOfTheLastReleaseWithRevokedTokensUpgradesWithoutAFailedWrite(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		m, servers := newMixedCluster(t, version, 0), newHolder(t)
		start := func(id raft.ServerID, program string) {
			m.nodes[id] = runUntilTestEnds(t, exec.Command(program, "node", m.path, formatID(id)), servers.variable())
		}
		fileOf := func(id raft.ServerID) string { return filepath.Join(m.conf.DataDir(m.conf.Members[id-1]), "revoked") }
		for id := raft.ServerID(1); id <= 3; id++ {
			require.NoError(t, os.WriteFile(fileOf(id), []byte("laptop\n"), 0o600))
			start(id, m.old)
		}
		servers.run("member", "wait", m.path).succeeds(t)
		app, laptop := servers.token("app", "--admin"), servers.token("laptop", "--admin")
		parsed, err := secret.Parse(app.line, "the token")
		require.NoError(t, err)
		load, kept := m.startWriters(m.connect(func(o *client.Options) { o.Dial = parsed.Over(new(node.TCP).Dial, false) }))
		for id := raft.ServerID(1); id <= 3; id++ {
			require.Zero(t, m.nodes[id].terminate())
			if id == 2 { // It learns the name from its peers.
				require.NoError(t, os.Remove(fileOf(id)))
			}
			start(id, binary)
			app.run("member", "wait", m.path).succeeds(t)
			m.awaitMoreWrites(load)
			for _, member := range m.conf.Members {
				testcluster.Wait(t, "the refusal", func() bool {
					return strings.Contains(laptop.run("status", member.Address).stderr, "probably revoked")
				})
			}
			if result := servers.run("revoke", "-c", m.path, "board"); id < 3 {
				result.fails(t, exitNoResult, "server 3 may still admit the client: it has oarlock 0.11.0")
			} else {
				result.succeeds(t)
			}
		}
		kept()
	})
}
