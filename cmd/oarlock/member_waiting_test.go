package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestWaitingServerTakesOverTheShardsOfADeadVoter(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 4)
	old, successor := c, strings.Split(c.members, ",")[3]
	old.members = strings.TrimSuffix(c.members, ","+successor)
	servers := []*testNode{old.start(1), old.start(2), old.start(3)}
	servers[0].awaitLog("bootstrapping a new cluster")
	c.awaitReady(1)
	must := func(args ...string) (stderr string) {
		result := oarlock(t, append(args, "-c", c.config(1))...)
		require.Zero(t, result.code, result.stderr)
		return result.stderr
	}
	must("shards", "create", "users", "--count", "2")
	c.start(4).awaitLog("oarlock member add " + successor)
	oarlock(t, "member", "add", c.config(1), successor).fails(t, exitFailed, "NoBootstrap")

	for _, s := range servers {
		s.kill()
	}
	old.start(1, "--no-bootstrap")
	old.start(2, "--no-bootstrap")
	must("kv", "put", "key", "value", "--timeout", "1m")
	must("member", "add", successor, "--dry-run")
	oarlock(t, "member", "add", c.config(1), successor, "remove", "3").fails(t, exitFailed, "oarlock member drain 3")
	require.NoDirExists(t, c.data(4))
	require.Contains(t, must("member", "add", successor), "servers [3] did not answer")
	must("member", "drain", "3")
	must("member", "remove", "3")
}
