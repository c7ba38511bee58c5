package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// clusterWithSlowFollower starts three servers. One follower needs delay for each command.
func clusterWithSlowFollower(t *testing.T, delay time.Duration, change func(*cluster)) (c *cluster, slow *member) {
	c = newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(delayedLedger) }
		change(c)
	}).start()
	c.propose("first")
	c.awaitSameState()
	slow = c.others(c.leader())[0]
	slow.machine.(*delayedLedger).delay.Store(int64(delay))
	return c, slow
}

var readLevels = []server.Consistency{
	{}, {Level: server.Stale}, {Level: server.Lease}, {Level: server.Bounded, MaxAge: time.Hour},
}

func TestFollowerThatIsFarBehindRefusesWaitingAndNewReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		// The state machine makes progress all the time, so it never counts as hung.
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/10, func(*cluster) {})
		for range 200 {
			c.propose("x")
		}
		answers := make(chan error, len(readLevels))
		for _, level := range readLevels {
			slow.server.SubmitQuery(group, nil, completion(func(_ []byte, err error) { answers <- err }), level)
		}
		time.Sleep(3 * electionTimeoutMax)
		require.Len(t, answers, len(readLevels))
		began := time.Now()
		for _, level := range readLevels {
			require.ErrorIs(t, <-answers, server.ErrBehind)
			_, err := slow.server.Query(t.Context(), group, nil, level)
			require.ErrorIs(t, err, server.ErrBehind)
			require.ErrorContains(t, err, "state machine")
		}
		require.ErrorIs(t, slow.server.Barrier(t.Context(), group), server.ErrBehind)
		require.Zero(t, time.Since(began), "new reads do not wait")

		slow.machine.(*delayedLedger).delay.Store(0)
		time.Sleep(electionTimeoutMax)
		for _, level := range readLevels {
			_, err := slow.server.Query(t.Context(), group, nil, level)
			require.NoError(t, err)
		}
		require.Empty(t, answers, "each read is answered once")
	})
}

func TestFollowerThatIsBrieflyBehindServesReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/10, func(*cluster) {})
		for _, level := range readLevels {
			for range 8 {
				c.propose("x")
			}
			_, err := slow.server.Query(t.Context(), group, nil, level)
			require.NoError(t, err)
			time.Sleep(electionTimeoutMax)
		}
	})
}

func TestFollowerWithAFullApplyQueueNamesTheLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/2, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.CommandBytesMax, o.BlockBytesMax, o.UnappliedBytesMax = 1<<10, 4<<10, 8<<10
			}
		})
		for range 40 {
			c.propose(string(make([]byte, 1000)))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := slow.server.Propose(ctx, group, make([]byte, 1000))
		var hint *server.NotLeaderError
		require.ErrorAs(t, err, &hint)
		require.Equal(t, c.leader().id, hint.Leader)
		err = slow.server.Barrier(ctx, group)
		require.ErrorIs(t, err, server.ErrBehind)
		require.ErrorContains(t, err, "sizes.unapplied_bytes_max")
		slow.machine.(*delayedLedger).delay.Store(0)
		c.awaitSameState()
	})
}
