package main

import (
	"encoding/json"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// memberStates returns the STATE column of `oarlock member list` for each member.
func (c *testCluster) memberStates() map[raft.ServerID]string {
	c.t.Helper()
	var table memberTable
	require.NoError(c.t, json.Unmarshal([]byte(oarlock(c.t, "member", "list", c.path, "--json").succeeds(c.t)), &table))
	states := make(map[raft.ServerID]string)
	for _, m := range table.Members {
		states[m.ID] = m.State
	}
	return states
}

func TestMemberListShowsAKilledServerAsUnreachable(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	gone := c.followers()[0]
	eventually(t, "all are well", func() error {
		if states := c.memberStates(); states[gone] != "follows" {
			return fmt.Errorf("%v", states)
		}
		return nil
	})
	c.nodes[gone].kill()
	require.Contains(t, c.memberStates()[gone], "unreachable for ")
}

func TestWaitSucceedsOnlyAfterTheServerRestarts(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, func(conf *config.Config) { conf.Snapshots.LogBytes = 64 << 10 })
	wait := func(args ...string) commandResult {
		return oarlock(t, append([]string{"member", "wait", c.path}, args...)...)
	}
	require.Contains(t, wait().succeeds(t), "server 3 is ready: ")
	c.write(c.connect(), ackedWrites{}, "k", 100, 4<<10) // enough data to trigger snapshots

	back := c.followers()[0]
	c.nodes[back].terminate()
	began := time.Now()
	wait(formatID(back), "--timeout", "3s").fails(t, exitFailed,
		fmt.Sprintf("server %d does not answer at %s", back, c.member(back).Address), "do not restart another server until")
	require.GreaterOrEqual(t, time.Since(began), 3*time.Second, "it may still come")
	wait("--timeout", "3s").fails(t, exitFailed, fmt.Sprintf("server %d does not answer", back))
	c.start(back)
	var ready []inspect.ReadyMember
	require.NoError(t, json.Unmarshal([]byte(wait(formatID(back), "--json").succeeds(t)), &ready))
	require.Len(t, ready, 1)
	require.Equal(t, back, ready[0].ID)
	require.GreaterOrEqual(t, ready[0].Applied, raft.Index(100))

	wait("9").fails(t, exitFailed, "server 9 is not a member")
	wait("two").fails(t, exitUsage, `ID "two"`)
	for _, id := range c.followers() {
		c.nodes[id].kill()
	}
	wait(formatID(back), "--timeout", "6s").fails(t, exitFailed, "no leader", "no majority")
}

func TestWaitWorksForASingleServerAndForLearners(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.write(c.connect(), ackedWrites{}, "k", 10, 10)
	c.nodes[1].terminate()
	c.start(1)
	require.Contains(t, oarlock(t, "member", "wait", c.path, "1").succeeds(t), "server 1 is ready: leader")

	address := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	oarlock(t, "join", c.path, "2", "--address", address).succeeds(t)
	c.start(2).awaitLog("server 2 of cluster")
	oarlock(t, "member", "add", c.path, "2", "--learner").succeeds(t)
	require.Contains(t, oarlock(t, "member", "wait", c.path).succeeds(t), "server 2 is ready: ")
}

// gatedMachine is a state machine that applies no command until its channel is closed.
type gatedMachine struct {
	statemachine.StateMachine
	open chan struct{}
}

func (gatedMachine) Application() (name, version string) { return kv.New().Application() }

func (g gatedMachine) Apply(e statemachine.Entry) []byte {
	<-g.open
	return g.StateMachine.Apply(e)
}

func TestWaitSucceedsOnlyAfterTheStateMachineCatchesUp(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	c.write(c.connect(), ackedWrites{}, "k", 20, 10)
	slow := c.followers()[0]
	c.nodes[slow].kill()
	machine := gatedMachine{kv.New(), make(chan struct{})}
	s, err := c.conf.OpenServer(slow, machine, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	e := oarlock(t, "member", "wait", c.path, formatID(slow), "--timeout", "8s")
	close(machine.open)
	e.fails(t, exitFailed, fmt.Sprintf("server %d is still executing its log: it is at entry ", slow), "the leader has committed entry ")
	oarlock(t, "member", "wait", c.path, formatID(slow)).succeeds(t)
}

// After SIGTERM, the old process keeps answering for a moment. `member wait` must not report it as ready.
func TestWaitDoesNotReportAStoppingProcessAsReady(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	old := c.leader() // a leader keeps running until another server has taken over
	oarlock(t, "member", "wait", c.path).succeeds(t)
	require.NoError(t, c.nodes[old].cmd.Process.Signal(syscall.SIGTERM))
	oarlock(t, "member", "wait", c.path, formatID(old), "--timeout", "6s").fails(t, exitFailed, fmt.Sprintf("server %d does not answer", old))
	require.Zero(t, c.nodes[old].awaitExit())
}

// After SIGTERM, a leader keeps serving for seconds if no other server is ready to take over.
func TestWaitDoesNotReportAStoppingLeaderAsReady(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3, func(conf *config.Config) { conf.Timing.CloseTimeout = 20 * time.Second })
	oarlock(t, "init", c.path).succeeds(t)
	c.start(1)
	open := make(chan struct{})
	for _, id := range []raft.ServerID{2, 3} {
		s, err := c.conf.OpenServer(id, gatedMachine{kv.New(), open}, nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
	}
	t.Cleanup(func() { close(open) })
	c.leader()
	c.makeLeader(1)
	c.write(c.connect(), ackedWrites{}, "k", 3, 10) // the other two servers never apply these writes
	oarlock(t, "member", "wait", c.path, "2", "--timeout", "5s").fails(t, exitFailed, "server 2 is still executing its log")
	require.Contains(t, c.memberStates()[2], "follows, is executing its log: entry ")
	require.NoError(t, c.nodes[1].cmd.Process.Signal(syscall.SIGTERM))
	oarlock(t, "member", "wait", c.path, "1", "--timeout", "5s").fails(t, exitFailed, "server 1 is stopping, but still answers")
}
