package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// failoverVariable names the environment variable that sets how many leaders the failover test kills.
const failoverVariable = "OARLOCK_FAILOVER"

// With OARLOCK_FAILOVER=20, this test kills twenty leaders under load and prints the time from each kill to the next
// acknowledged write. The result depends on the machine's load, so the test is skipped without the variable.
func TestFirstWriteAfterALeaderKillIsFast(t *testing.T) {
	kills, err := strconv.Atoi(os.Getenv(failoverVariable))
	if err != nil || kills < 1 {
		t.Skipf("it measures: %s=20 go test ./cmd/oarlock -run TestFirstWrite -v", failoverVariable)
	}
	c := startedCluster(t, 3)
	cl := c.connect()
	l := startLoad(t.Context(), cl, 4, &demoView{w: io.Discard})
	defer l.stop()
	bound := 3 * c.conf.Timing.ElectionTimeoutMax
	var all []time.Duration
	for range kills {
		victim := c.leader()
		// Let some writes succeed between two kills, so that all three servers are replicating again.
		require.NoError(t, l.waitFor(t.Context(), l.written()+50))
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		killed := time.Now()
		c.nodes[victim].kill()
		took, err := l.probe(ctx, killed)
		cancel()
		require.NoError(t, err)
		t.Logf("server %d killed: first write after %s", victim, formatMillis(took))
		all = append(all, took)
		c.start(victim)
		c.awaitCaughtUp(victim, c.leader())
	}
	l.stop()
	slices.Sort(all)
	t.Logf("%d leaders killed; first write after %s (median), %s at best, %s at worst; the bound is %s",
		kills, formatMillis(all[len(all)/2]), formatMillis(all[0]), formatMillis(all[len(all)-1]), formatMillis(bound))
	require.LessOrEqual(t, all[len(all)-1], bound, "three of the longest election timeouts")
	lost, err := l.readBack(t.Context())
	require.NoError(t, err)
	require.Zero(t, lost)
}

// withoutTimeouts disables the client's own timeouts, so that it leaves a silent server only if another server names a
// new leader.
func withoutTimeouts(o *client.Options) { o.SilenceMax, o.DialTimeout = time.Hour, time.Hour }

// The leader's process is suspended with SIGSTOP. Its connections stay open, but it answers nothing.
func TestClientsLeaveASuspendedLeader(t *testing.T) {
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
