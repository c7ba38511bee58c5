package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// newSharedReadCluster returns a cluster whose queries run on their callers' goroutines, and whose messages take 5 ms.
func newSharedReadCluster(t *testing.T) (*cluster, *member) {
	c := newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(concurrentLedger) }
	}).start()
	require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: 5 * time.Millisecond, DelayMax: 5 * time.Millisecond}))
	c.propose("a")
	return c, c.leader()
}

// beginQuery starts a query, and returns once the query is blocked.
func (m *member) beginQuery(ctx context.Context) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := m.server.Query(ctx, group, nil)
		ended <- err
	}()
	synctest.Wait()
	return ended
}

func TestQueryNeverJoinsAnEarlierConfirmation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, leader := newSharedReadCluster(t)
		early := leader.beginQuery(t.Context())
		time.Sleep(7 * time.Millisecond) // the heartbeat responses are now in flight
		for _, follower := range c.others(leader) {
			c.net.Cut(leader.id, follower.id)
		}
		late, later := leader.beginQuery(t.Context()), leader.beginQuery(t.Context())
		require.NoError(t, <-early)
		requireReadRefused(t, <-late)
		requireReadRefused(t, <-later)
	})
}

func TestCancellingOneQueryDoesNotAffectTheOthers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, leader := newSharedReadCluster(t)
		before, _ := leader.server.GroupStatus(group)
		ctx, cancel := context.WithCancel(t.Context())
		first, cancelled, last := leader.beginQuery(t.Context()), leader.beginQuery(ctx), leader.beginQuery(context.Background())
		cancel()
		err := <-cancelled
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, server.ErrNotSent)
		require.NoError(t, <-first)
		require.NoError(t, <-last)
		after, _ := leader.server.GroupStatus(group)
		require.Equal(t, before.Reads.Linearizable+3, after.Reads.Linearizable)
	})
}
