package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/demo"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// asMember returns the id, address and store of a running server, for use in a membership change.
func (c *testCluster) asMember(id raft.ServerID) raft.Member {
	c.t.Helper()
	m := raft.Member{ID: id, Address: c.member(id).Address}
	eventually(c.t, fmt.Sprintf("server %d says which store it has", id), func() error {
		status, err := c.status(id)
		m.Store = status.Store
		return err
	})
	return m
}

// changeMembership requests a membership change and waits until it is committed.
func (c *testCluster) changeMembership(cl *client.Client, changes ...raft.Change) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	at, err := cl.ChangeMembership(ctx, raft.MembershipChange{Changes: changes})
	if err == nil && at.Membership.Changing() {
		err = fmt.Errorf("it is open still: %+v", at)
	}
	return err
}

// startWriters starts writers that put keys. The returned function stops them, and checks that no call has failed and
// that every acknowledged key can be read.
func (c *testCluster) startWriters(cl *client.Client) (l *demo.Load, kept func()) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 3*testTimeout)
	l = demo.StartLoad(ctx, cl, 4)
	c.t.Cleanup(func() { cancel(); l.Stop() })
	c.awaitMoreWrites(l)
	return l, func() {
		c.t.Helper()
		require.NoError(c.t, l.Finish())
		acked, unknown := l.Results()
		require.Zero(c.t, unknown, "calls that said neither yes nor no")
		lost, err := l.ReadBack(ctx)
		require.NoError(c.t, err)
		require.Zero(c.t, lost, "of %d acknowledged keys", acked)
	}
}

// awaitMoreWrites waits until 20 more keys have been written.
func (c *testCluster) awaitMoreWrites(l *demo.Load) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	require.NoError(c.t, l.WaitFor(ctx, l.Written()+20))
}

func TestServerWithoutItsDiskIsReplacedWhileClientsWrite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	l, kept := c.startWriters(c.connect())
	victim := c.leader()
	old := c.asMember(victim)
	c.nodes[victim].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(victim)))
	c.awaitMoreWrites(l)
	oarlock(t, "join", c.path, formatID(victim)).succeeds(t)
	c.start(victim)
	require.NotEqual(t, old.Store, c.asMember(victim).Store)
	oarlock(t, "member", "replace", c.path, formatID(victim)).succeeds(t)
	c.awaitCaughtUp(victim, c.leader())
	c.awaitMoreWrites(l)
	// The replaced server counts towards the majority: writes continue when another server is killed.
	other := c.followers()[0]
	if other == victim {
		other = c.followers()[1]
	}
	c.nodes[other].kill()
	c.awaitMoreWrites(l)
	c.start(other)
	c.awaitCaughtUp(other, c.leader())
	require.Equal(t, voters(1, 2, 3), c.roles())
	kept()
}

func TestAddingAnUnreachableServerIsAbortedUnderLoad(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, func(conf *config.Config) { conf.Timing.JoinTimeout = 2 * conf.Timing.ElectionTimeoutMax })
	cl := c.connect()
	l, kept := c.startWriters(cl)
	err := c.changeMembership(cl, raft.Change{Kind: raft.ChangeAddVoter, Member: raft.Member{
		ID: 4, Store: raft.StoreID{4}, Address: fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1)),
	}})
	require.ErrorIs(t, err, client.ErrChangeAborted)
	require.ErrorContains(t, err, "server 4")
	require.Equal(t, voters(1, 2, 3), c.roles())
	c.awaitMoreWrites(l)
	kept()
}

func TestMembershipChangeSurvivesALeaderKillUnderLoad(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl := c.connect()
	l, kept := c.startWriters(cl)
	c.join(4)
	add := raft.Change{Kind: raft.ChangeAddVoter, Member: c.asMember(4)}
	c.nodes[4].kill() // the change cannot complete without the new server
	changed := make(chan error, 1)
	go func() { changed <- c.changeMembership(cl, add) }()
	var victim raft.ServerID
	eventually(t, "the change has begun", func() error {
		victim = c.leader()
		g, err := c.group(victim)
		if err == nil && !g.Membership.Membership.Changing() {
			err = errors.New("not yet")
		}
		return err
	})
	c.nodes[victim].kill()
	c.awaitMoreWrites(l)
	c.start(4)
	require.NoError(t, <-changed, "the client asks the next leader")
	require.Equal(t, voters(1, 2, 3, 4), c.roles())
	c.start(victim)
	c.awaitCaughtUp(victim, c.leader())
	c.awaitCaughtUp(4, c.leader())
	kept()
}
