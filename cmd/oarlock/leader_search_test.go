package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// Any server can return the membership, but only the leader knows the members' states. `member list` must therefore ask
// the leader every time.
func TestMemberListShowsTheLeadersView(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	c.write(c.connect(), ackedWrites{}, "k", 5, 100)
	leader := c.leader()
	eventually(t, "the leader has heard of all", func() error {
		return c.checkLeaderView(leader)
	})
	for range 10 {
		require.NoError(t, c.checkLeaderView(leader))
	}
}

// checkLeaderView returns an error unless `member list` shows the given leader and all other members as following.
func (c *testCluster) checkLeaderView(leader raft.ServerID) error {
	c.t.Helper()
	table := c.listMembers()
	if table.Leader != leader {
		return fmt.Errorf("server %d leads, not server %d", table.Leader, leader)
	}
	for _, m := range table.Members {
		want := "follows"
		if m.ID == leader {
			want = "leader"
		}
		if m.State != want {
			return fmt.Errorf("server %d: %s", m.ID, m.State)
		}
	}
	return nil
}

// Server 4 waits to be added, and reports that it is not bootstrapped. The errors must name the missing majority
// instead, because that is the real problem.
func TestCommandsReportALostMajorityAndTheMissingServers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	c.join(4)
	up := c.followers()[0]
	var down []raft.ServerID
	for _, id := range []raft.ServerID{1, 2, 3} {
		if id != up {
			c.nodes[id].kill()
			down = append(down, id)
		}
	}
	eventually(t, "the last voter knows that nobody leads", func() error {
		g, err := c.group(up)
		if err == nil && g.Leader != 0 {
			err = fmt.Errorf("server %d", g.Leader)
		}
		return err
	})
	words := []string{
		"no leader", fmt.Sprintf("servers %v do not answer", down),
		fmt.Sprintf("no majority: 2 of 3 voters are needed, but only these are available: %v", []raft.ServerID{up}),
		"oarlock status " + c.path,
	}
	commands := [][]string{
		{"leader", "show", c.path}, // gives up long before its default timeout
		{"leader", "transfer", c.path, "--timeout", "3s"},
		{"leader", "step-down", c.path, "--timeout", "3s"},
		{"member", "remove", c.path, formatID(down[0]), "--timeout", "3s"},
		{"member", "plan", c.path, "remove", formatID(down[0]), "--timeout", "3s"},
	}
	t.Run("commands", func(t *testing.T) { // in parallel, because each command waits for a leader
		for _, args := range commands {
			t.Run(strings.Join(args[:2], " "), func(t *testing.T) {
				t.Parallel()
				began := time.Now()
				e := oarlock(t, args...)
				e.fails(t, exitFailed, words...)
				require.NotContains(t, e.stderr, "bootstrapped", args)
				require.Less(t, time.Since(began), time.Minute, args)
			})
		}
	})
	e := oarlock(t, "member", "list", c.path)
	e.fails(t, exitFailed, append(words, fmt.Sprintf("membership as last seen by server %d", up))...)
	require.Contains(t, e.stdout, "membership of entry 0, settled\n")
	require.Contains(t, e.stdout, "does not answer")
	e = oarlock(t, "kv", "-c", c.path, "--timeout", "5s", "put", "a", "b")
	e.fails(t, exitNoResult, "not sent")
	require.NotContains(t, e.stderr, "bootstrapped")
}
