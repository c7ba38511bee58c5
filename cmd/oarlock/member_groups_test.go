package main

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// voters returns the committed voters of a group.
func (c *groupCluster) voters(group raft.GroupID) (ids []raft.ServerID) {
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	at, err := c.connectTo(group).Members(ctx)
	require.NoError(c.t, err)
	for _, m := range at.Membership.Voters {
		ids = append(ids, m.ID)
	}
	return ids
}

func TestMemberCommandsCoverEveryGroupThatTheyConcern(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	c.close(1)
	require.NoError(t, os.RemoveAll(c.dataDir(1)))
	oarlock(t, "join", c.path, "1").succeeds(t)
	c.open(1, 2)
	for range 2 {
		require.Contains(t, oarlock(t, "member", "replace", c.path, "1").succeeds(t), "complete in groups [1 2]")
	}
	oarlock(t, "member", "wait", c.path).succeeds(t)

	oarlock(t, "member", "remove", c.path, "2", "3").fails(t, exitFailed, "group 3: ", "no group was changed")
	oarlock(t, "member", "plan", c.path, "remove", "2", "3").fails(t, exitFailed, "would be refused in groups [3]")
	oarlock(t, "member", "remove", c.path, "3", "--from", "5").fails(t, exitFailed, "--group N")
	oarlock(t, "member", "promote", c.path, "9").fails(t, exitFailed, "not a member of any group")
	require.Len(t, c.voters(2), 3)
	require.Contains(t, oarlock(t, "member", "cancel", c.path).succeeds(t), "0 groups")

	require.Contains(t, oarlock(t, "leader", "transfer", c.path, "3").succeeds(t), "server 3 in groups [1 2 3]")
	require.Contains(t, oarlock(t, "leader", "transfer", c.path, "1").succeeds(t), "server 1 in groups [1 2]")
	oarlock(t, "leader", "transfer", c.path, "1", "--from", "3").fails(t, exitFailed, "group 3: ", "no group was changed")
	require.Contains(t, oarlock(t, "leader", "transfer", c.path).succeeds(t), "server 1 gave up leadership in groups [1 2]")

	require.JSONEq(t, `{"groups": [1, 2, 3]}`, oarlock(t, "member", "remove", c.path, "3", "--json").succeeds(t))
	require.Equal(t, [][]raft.ServerID{{1, 2}, {1, 2}, {2}}, [][]raft.ServerID{c.voters(1), c.voters(2), c.voters(3)})
	require.Contains(t, oarlock(t, "member", "add", c.path, "3").succeeds(t), "complete in groups [1 2 3]")
	for group, written := range c.written {
		require.Contains(t, c.voters(group), raft.ServerID(3))
		c.requireKept(c.connectTo(group), written)
	}
}

func TestInterruptedChangeLeavesTheDefaultGroupForItsRepetition(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	admin := c.connect()
	removal := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 3}}}}
	whole, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	cut, interrupt := context.WithCancel(whole)
	defer interrupt()
	_, err := admin.ChangeAllGroups(cut, removal, client.AllGroupsOptions{RetryTime: testTimeout, Progress: func(int, int) { interrupt() }})
	require.ErrorIs(t, err, client.ErrUnknown)
	require.ErrorContains(t, err, "repeat the request for groups [1")
	require.Len(t, c.voters(1), 3)

	_, err = admin.ChangeAllGroups(whole, removal, client.AllGroupsOptions{RetryTime: testTimeout})
	require.NoError(t, err)
	for group := range c.written {
		require.NotContains(t, c.voters(group), raft.ServerID(3))
	}
}

func TestVoterLimitIsNotedOnlyIfARequestedVoterBecomesALearner(t *testing.T) {
	note := func(asked, made raft.ChangeKind) string {
		var text strings.Builder
		noteVoterLimit(&text, raft.MembershipChange{Changes: []raft.Change{{Kind: asked}}},
			[]client.GroupChange{{Change: raft.MembershipChange{Changes: []raft.Change{{Kind: made}}}}})
		return text.String()
	}
	require.Contains(t, note(raft.ChangeAddVoter, raft.ChangeAddLearner), "enough voters")
	require.Empty(t, note(raft.ChangeAddVoter, raft.ChangeAddVoter))
	require.Empty(t, note(raft.ChangeAddLearner, raft.ChangeAddLearner))
}
