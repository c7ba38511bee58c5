package node_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// endsWhileWaiting is a context whose deadline passes during the first wait, just too late to interrupt it.
type endsWhileWaiting struct {
	context.Context
	err error
}

func (c *endsWhileWaiting) Done() <-chan struct{} {
	c.err = context.DeadlineExceeded
	return c.Context.Done()
}

func (c *endsWhileWaiting) Err() error { return c.err }

func TestWaitReadyAsksTheLeaderAlthoughItsDeadlineHasJustPassed(t *testing.T) {
	t.Parallel()
	r := newRepairCluster(t)
	r.Stop(3)
	n := r.Add(3)(launch.Open(r.c, 3, node.Options{Machine: kv.New()}))
	require.NoError(t, n.WaitReady(&endsWhileWaiting{Context: t.Context()}, 0))
	require.True(t, n.HasCaughtUp())
}
