package oarlock_test

import (
	"context"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

func TestJoinReplaceDiskAndLeaveCoverEveryGroup(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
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
	require.ErrorContains(t, err, "group 8: ")
	requireVoters(1, first)
	second, err := oarlock.Join(ctx, options(2, secondAddress, 7, 8), seed)
	require.NoError(t, err)
	closeAtCleanup(t, second)
	requireVoters(2, second)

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
