package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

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
	cl, p := c.connect(withoutTimeouts), promise{}
	c.write(cl, p, "before", 3, 10)
	silent := c.leader()
	require.NoError(t, c.nodes[silent].cmd.Process.Signal(stopSignal))
	c.write(cl, p, "after", 3, 10)

	// New clients find the new leader, whichever server they try first.
	for n := range 10 {
		one := c.connect(withoutTimeouts, func(o *client.Options) { o.Seed = uint64(n + 1) })
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		_, err := one.Propose(ctx, kv.Put(fmt.Append(nil, "new ", n), []byte("x")))
		cancel()
		require.NoError(t, err)
	}
	require.NoError(t, c.nodes[silent].cmd.Process.Signal(resumeSignal))
	c.kept(cl, p)
}
