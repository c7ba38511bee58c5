package oarlock_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestJoinReplaceDiskAndLeaveCoverEveryGroup(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	dir := t.TempDir()
	options := func(id oarlock.ServerID, address string, groups ...uint64) oarlock.Options {
		o := testOptions(t, dir, id, address, &counter{})
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			for _, group := range groups {
				if err := open(group, &counter{}, 1); err != nil {
					return err
				}
			}
			return nil
		}
		return o
	}
	seed, third := freeAddress(t), freeAddress(t)
	first, err := oarlock.Create(options(1, seed, 7, 8))
	require.NoError(t, err)
	closeAtCleanup(t, first)
	requireVoters := func(count int, last *oarlock.Node) {
		t.Helper()
		for _, group := range []raft.GroupID{1, 7, 8} {
			var c *client.Client
			c, err = first.Client().ForGroup(group)
			require.NoError(t, err)
			at, err := c.Members(ctx)
			require.NoError(t, err)
			require.NoError(t, c.Close())
			require.Len(t, at.Membership.Voters, count, "group %d", group)
			require.Equal(t, last.Server().Status().Identity.Store, at.Membership.Voters[count-1].Store, "group %d", group)
		}
	}

	secondAddress := freeAddress(t)
	_, err = oarlock.Join(ctx, options(2, secondAddress, 7), seed)
	require.ErrorIs(t, err, oarlock.ErrSeveralGroups)
	require.ErrorContains(t, err, "group 8: ")
	requireVoters(1, first)
	second, err := oarlock.Join(ctx, options(2, secondAddress, 7, 8), seed)
	require.NoError(t, err)
	closeAtCleanup(t, second)
	requireVoters(2, second)
	require.NotContains(t, strings.Join(second.Status().Problems, "\n"), "but not groups")

	o := options(3, third, 7, 8)
	n, err := oarlock.Join(ctx, o, seed)
	require.NoError(t, err)
	require.NoError(t, n.Close())
	require.NoError(t, os.RemoveAll(o.Dir))
	o = options(3, third, 7, 8)
	o.ReplaceDisk = true
	n, err = oarlock.Join(ctx, o, seed)
	require.NoError(t, err)
	closeAtCleanup(t, n)
	requireVoters(3, n)

	require.NoError(t, n.Leave(ctx))
	requireVoters(2, second)
}

func TestJoinWithoutOpenGroupsReportsTheOtherGroupsAndKeepsTheirMajority(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, false)
	var initial []oarlock.Member
	for _, id := range c.Running() {
		initial = append(initial, oarlock.Member{ID: id, Address: c.Address(id)})
	}
	for _, n := range c.Nodes {
		require.NoError(t, n.Server().OpenGroup(server.GroupOptions{ID: 7, StateMachine: &counter{}, Founders: initial}))
	}
	seventh := c.Nodes[1].Client().Group(7)
	members := func() raft.Membership {
		at, err := seventh.Members(c.ctx)
		require.NoError(t, err)
		return at.Membership
	}
	reports := func(id oarlock.ServerID) bool {
		return strings.Contains(strings.Join(c.Nodes[id].Status().Problems, "\n"), "but not groups [7],")
	}
	before := members()

	c.Stop(3)
	o := c.options(3, &counter{})
	require.NoError(t, os.RemoveAll(o.Dir))
	o.ReplaceDisk = true
	n, err := oarlock.Join(c.ctx, o, c.Address(1))
	require.NoError(t, err)
	c.Nodes[3] = n
	require.True(t, reports(3))
	c.Stop(3)
	c.start(3, &counter{})
	require.True(t, reports(3), "after a restart")
	c.addServer()
	require.True(t, reports(4))
	require.Equal(t, before, members())

	// The lost store no longer votes in group 7, so the group cannot spare another server.
	removal := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 2}}}}
	testcluster.Wait(c.t, "the leader of group 7 misses the lost store", func() bool {
		plan, err := seventh.PlanMembership(c.ctx, removal)
		return err == nil && plan.Refused != nil
	})
	require.ErrorIs(t, c.Nodes[1].Remove(c.ctx, 2), server.ErrChangeUnsafe)
	require.Equal(t, before, members())

	require.NoError(t, c.Nodes[3].Server().OpenGroup(server.GroupOptions{ID: 7, StateMachine: &counter{}}))
	self := raft.Member{ID: 3, Address: o.Address, Store: c.Nodes[3].Server().Status().Identity.Store}
	testcluster.Wait(c.t, "group 7 replaces the store", func() bool {
		_, err := seventh.ChangeMembership(c.ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeReplace, Member: self}}})
		return err == nil
	})
	testcluster.Wait(c.t, "the problem ends", func() bool { return !reports(3) })
	c.Stop(3)
	c.start(3, &counter{})
	require.False(t, reports(3), "after a restart")

	o = c.options(5, &counter{})
	o.DefaultGroupOnly = true
	c.Nodes[5], err = oarlock.Join(c.ctx, o, c.Address(1))
	require.NoError(t, err)
	require.False(t, reports(5))
}
