package main

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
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

	require.NoError(t, os.WriteFile(revoked, []byte("guest\n2\n"), 0o600))
	one.awaitLog("closing the connection of a revoked certificate")
	oarlock(t, append(ops, "kv", "-c", c.path, "--timeout", "1s", "put", "k", "v")...).fails(t, exitNoResult)

	renewed := s.sign("2b", config.ServerURI(c.conf.Cluster))
	require.NoError(t, os.Rename(renewed.Certificate, filepath.Join(s.Dir, "2.crt")))
	require.NoError(t, os.Rename(renewed.Key, filepath.Join(s.Dir, "2.key")))
	wait(ops).succeeds(t)
}
