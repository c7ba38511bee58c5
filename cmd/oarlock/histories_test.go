package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestCommandsDoNotGuessBetweenHistories(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	// startApart starts some of the servers in c's file as a history of their own.
	startApart := func(members ...config.Member) *testCluster {
		part := newTestCluster(t, 1, func(conf *config.Config) { conf.Cluster, conf.Members = c.conf.Cluster, members })
		oarlock(t, "init", part.path).succeeds(t)
		for _, m := range members {
			part.start(m.ID)
		}
		part.leader()
		return part
	}
	startApart(c.member(1))
	pair := startApart(c.member(2), c.member(3))
	file := filepath.Join(t.TempDir(), "backup")

	// One stray server neither stops the others nor is taken for the cluster.
	c.makeLeader(2)
	require.Contains(t, oarlock(t, "leader", "show", c.path).succeeds(t), "server 2 is leader")
	require.NotContains(t, oarlock(t, "verify", c.path).succeeds(t), "server 1")
	oarlock(t, "backup", c.path, file).succeeds(t)
	require.NotContains(t, oarlock(t, "backup", "--info", file).succeeds(t), "from server 1")

	// An address stands for the history of its server.
	one, two := c.member(1).Address, c.member(2).Address
	awaitOutput(t, "different histories", "kv", "-c", one+","+two, "put", "probe", "v").fails(t, exitNoResult)
	oarlock(t, "kv", "-c", two, "put", "k", "v").succeeds(t)
	require.Equal(t, exitFailed, oarlock(t, "kv", "-c", one, "get", "k").code)

	for _, n := range pair.nodes {
		n.kill()
	}
	startApart(c.member(2))
	startApart(c.member(3))
	for _, words := range [][]string{
		{"backup", c.path, file},
		{"backup", c.path, file, "--group", "1"},
		{"rollback", c.path, file, "--confirm", c.conf.Cluster.String()},
		{"verify", c.path},
		{"upgrade", "hold", c.path},
		{"member", "list", c.path},
		{"member", "remove", c.path, "3"},
		{"member", "add", c.path, "2", "3"},
		{"leader", "show", c.path},
	} {
		e := oarlock(t, words...)
		require.NotZero(t, e.code, words)
		require.Contains(t, e.stderr, "servers [1] and [2] and [3] run different histories", words)
	}
	oarlock(t, "backup", c.path, file, "--server", "1", "--force").succeeds(t) // the file holds another history
	require.Contains(t, oarlock(t, "backup", "--info", file).succeeds(t), "from server 1")
}

// Neither of two single servers has a majority, so only the operator knows which one is the cluster.
func TestErrorLeadsOutOfATieBetweenTwoHistories(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 2, func(conf *config.Config) { conf.Members[1].Founder = false })
	stray := newTestCluster(t, 1, func(conf *config.Config) {
		conf.Cluster, conf.Members[0].ID, conf.Members[0].Address = c.conf.Cluster, 2, c.member(2).Address
	})
	oarlock(t, "init", c.path, "--member", "1", "--force").succeeds(t)
	oarlock(t, "init", stray.path).succeeds(t)
	c.start(1)
	stray.start(2)
	stray.leader()
	eventually(t, "both servers report their histories", func() error {
		if e := oarlock(t, "member", "list", c.path); !strings.Contains(e.stderr, "servers [1] and [2] run different histories") {
			return errors.New(e.stdout + e.stderr)
		}
		return nil
	})
	oarlock(t, "leader", "show", c.path).fails(t, exitFailed, "`oarlock backup --server ID`", "stop the servers", "empty data directories")

	oarlock(t, "backup", c.path, filepath.Join(t.TempDir(), "stray"), "--server", "2").succeeds(t)
	stray.nodes[2].kill()
	oarlock(t, "join", c.path, "2").succeeds(t)
	c.start(2).awaitLog("server 2 of cluster")
	oarlock(t, "member", "add", c.path, "2").succeeds(t)
}
