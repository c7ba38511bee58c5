package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/demo"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// failoverVariable names the environment variable that sets how many leaders the failover test kills.
const failoverVariable = "OARLOCK_FAILOVER"

// With OARLOCK_FAILOVER=20, this test kills twenty leaders under load and prints the time from each kill to the next
// acknowledged write. The result depends on the machine's load, so the test is skipped without the variable.
func TestFirstWriteAfterALeaderKillIsFast(t *testing.T) {
	slowtest.Mark(t)
	kills, err := strconv.Atoi(os.Getenv(failoverVariable))
	if err != nil || kills < 1 {
		t.Skipf("it measures: %s=20 go test ./cmd/oarlock -run TestFirstWrite -v", failoverVariable)
	}
	c := startedCluster(t, 3)
	cl := c.connect()
	l := demo.StartLoad(t.Context(), cl, 4)
	defer l.Stop()
	bound := 3 * c.conf.Timing.ElectionTimeoutMax
	var all []time.Duration
	for range kills {
		victim := c.leader()
		// Let some writes succeed between two kills, so that all three servers are replicating again.
		require.NoError(t, l.WaitFor(t.Context(), l.Written()+50))
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		killed := time.Now()
		c.nodes[victim].kill()
		took, err := l.Probe(ctx, killed)
		cancel()
		require.NoError(t, err)
		t.Logf("server %d killed: first write after %s", victim, took.Round(time.Millisecond))
		all = append(all, took)
		c.start(victim)
		c.awaitCaughtUp(victim, c.leader())
	}
	l.Stop()
	slices.Sort(all)
	t.Logf("%d leaders killed; first write after %s (median), %s at best, %s at worst; the bound is %s",
		kills, all[len(all)/2].Round(time.Millisecond), all[0].Round(time.Millisecond), all[len(all)-1].Round(time.Millisecond), bound.Round(time.Millisecond))
	require.LessOrEqual(t, all[len(all)-1], bound, "three of the longest election timeouts")
	lost, err := l.ReadBack(t.Context())
	require.NoError(t, err)
	require.Zero(t, lost)
}

// withoutTimeouts disables the client's own timeouts, so that it leaves a silent server only if another server names a
// new leader.
func withoutTimeouts(o *client.Options) { o.SilenceMax, o.DialTimeout = time.Hour, time.Hour }

// The leader's process is suspended with SIGSTOP. Its connections stay open, but it answers nothing.
func TestClientsLeaveASuspendedLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	if !canSuspend {
		t.Skip("this system has no signal that stops a process for a while")
	}
	c := startedCluster(t, 3)
	cl, p := c.connect(withoutTimeouts), ackedWrites{}
	c.write(cl, p, "before", 3, 10)
	silent := c.leader()
	require.NoError(t, c.nodes[silent].cmd.Process.Signal(stopSignal))
	c.write(cl, p, "after", 3, 10)

	// New clients find the new leader, whichever server they try first.
	for n := range 10 {
		one := c.connect(withoutTimeouts, func(o *client.Options) { o.Seed = uint64(n + 1) })
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		_, err := one.Propose(ctx, kv.Put(fmt.Append(nil, "new ", n), []byte("x")))
		cancel()
		require.NoError(t, err)
	}
	require.NoError(t, c.nodes[silent].cmd.Process.Signal(resumeSignal))
	c.requireKept(cl, p)
}

// skipWithoutSIGTERM skips the test on systems that have no SIGTERM.
func skipWithoutSIGTERM(t *testing.T) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("there is no SIGTERM")
	}
}

func TestLeaderTransfersLeadershipOnSIGTERM(t *testing.T) {
	slowtest.Mark(t)
	skipWithoutSIGTERM(t)
	t.Parallel()
	c := startedCluster(t, 3)
	// If the machine stalls for an election timeout, the transfer fails and an ordinary election follows. The test
	// therefore tries up to five times.
	for range 5 {
		old := c.leader()
		before, err := c.group(old)
		require.NoError(t, err)
		code := c.nodes[old].terminate()
		require.Zero(t, code)
		for _, m := range c.conf.Members {
			if m.ID == old {
				continue
			}
			// The old leader has only just exited. If another server already leads the next term, it took over by a
			// transfer, because no election timeout has passed.
			if g, err := c.group(m.ID); err == nil && g.Role == raft.RoleLeader.String() && g.Term == before.Term+1 {
				return
			}
		}
		c.start(old)
		c.leader()
	}
	require.Fail(t, "five leaders ended, and none had handed over")
}
