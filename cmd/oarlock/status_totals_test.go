package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestStatusOfManyGroupsShowsTotalsAndTheGroupsWithoutALeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := &groupCluster{testCluster: newTestCluster(t, 1), servers: make(map[raft.ServerID]*config.Server)}
	oarlock(t, "init", c.path).succeeds(t)
	t.Cleanup(c.closeAll)
	c.open(1)
	for id := raft.GroupID(2); id <= 105; id++ {
		c.openGroup(1, config.Group{ID: id, Founders: []raft.ServerID{1}})
	}
	require.Contains(t, oarlock(t, "member", "wait", c.path).succeeds(t), "server 1 is ready: in 105 groups")
	require.Regexp(t, `(?m)^1 +105 +105 +0 +0 +0 +0 +0 +0$`, oarlock(t, "status", c.path, "--timeout", "20s").succeeds(t))

	c.openGroup(1, config.Group{ID: 900})
	short := oarlock(t, "status", c.path, "--timeout", "20s")
	short.fails(t, exitFailed, "a leader of groups [900]")
	require.Regexp(t, `(?m)^1 +\S+ +900 +follower`, short.stdout)
	require.Less(t, strings.Count(short.stdout, "\n"), 15)
	require.Greater(t, strings.Count(oarlock(t, "status", c.path, "--all", "--timeout", "20s").stdout, "\n"), 106)
}
