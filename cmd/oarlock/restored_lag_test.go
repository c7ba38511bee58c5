package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestNewMemberOfARestoredClusterLacksOnlyTheEntriesThatExist(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup")
	oarlock(t, "backup", old.path, file).succeeds(t)
	c := restoredCluster(t, file)
	c.join(2)
	learner := c.asMember(2)
	c.nodes[2].kill()
	require.NoError(t, c.changeMembership(c.connect(), raft.Change{Kind: raft.ChangeAddLearner, Member: learner}))
	plan := oarlock(t, "member", "plan", c.path, "remove", "2", "--json").succeeds(t)
	require.Regexp(t, `"behind": ?[1-9]\d?\D`, plan)
}
