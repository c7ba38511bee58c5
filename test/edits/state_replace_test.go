package edits

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// machineOf reads a state machine directly, because a quarantined server serves no reads.
type machineOf struct{ statemachine.StateMachine }

func (m machineOf) Query(_ context.Context, query []byte, _ ...oarlock.Consistency) ([]byte, error) {
	synctest.Wait()
	return m.StateMachine.Query(query)
}

// replaceStates is an operator who tries to replace every state, although the rollout has stopped. Without force, that may
// not take an acknowledged request from any server.
func (o *tableRollout) replaceStates() (hasReplaced bool) {
	ordersOf := func(id raft.ServerID) map[int]string {
		got, err := o.shop.stock.Ask(o.t.Context(), machineOf{o.Machine(id)}, true)
		require.NoError(o.t, err)
		return got.Orders
	}
	for _, id := range o.IDs() {
		before := ordersOf(id)
		if _, err := o.Server(id).ReplaceState(o.t.Context(), raft.DefaultGroup, false); err != nil {
			isStoppedLeader := errors.Is(err, server.ErrBusy) && o.statusOf(id).Checks.Quarantined
			require.True(o.t, isStoppedLeader || errors.Is(err, server.ErrRejected), "%v", err)
			continue
		}
		require.Subset(o.t, ordersOf(id), before, "server %d has lost an order", id)
		hasReplaced = true
	}
	return hasReplaced
}

// outvoteThirdServer gives the first two servers the faulty release, which refuses an acknowledged order in its replay. That
// leaves their states empty.
func (o *tableRollout) outvoteThirdServer() {
	o.send(order)
	require.NoError(o.t, o.Settle(o.t.Context()))
	for _, id := range []raft.ServerID{1, 2} {
		o.stop(id, true)
		o.start(id, withEarlyIndex)
		time.Sleep(checkTime)
		require.True(o.t, o.statusOf(id).Checks.Quarantined, "server %d serves a state that lacks the order", id)
	}
}

func TestTheStateOfThePreviousProgramIsNotReplacedByOneThatLacksWrites(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.outvoteThirdServer()
		o.dismiss() // It never chooses between states.
		time.Sleep(checkTime)
		require.Contains(t, o.problems(), "start the previous program")
		require.NotContains(t, fmt.Sprint(o.problems(), o.takeAlarms()), "state replace")
		_, err := o.Server(3).ReplaceState(t.Context(), raft.DefaultGroup, false)
		require.ErrorIs(t, err, server.ErrRejected)
		o.stop(3, false)
		o.start(3, withoutIndex)
		require.NotContains(t, o.problems(), "state replace", "the advice returns after a restart")
		o.restartAll(withoutIndex, false)
		o.requireWhole()
	})
}

func TestAReleaseChoosesAStateThatLacksWrites(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.outvoteThirdServer()
		require.NoError(t, o.Client().ReleaseQuarantine(t.Context(), 1))
		time.Sleep(checkTime)
		for _, id := range o.IDs() {
			require.Equal(t, id == 3, o.statusOf(id).Checks.Quarantined, "server %d", id)
		}
		_, err := o.Client().ReplaceState(t.Context(), 3, false)
		require.NoError(t, err)
		got, err := o.shop.stock.Ask(t.Context(), replicaOf{o.Server(3)}, true)
		require.NoError(t, err)
		require.Empty(t, got.Orders)
	})
}

func TestAStateThatLacksWritesIsReplacedWithoutForce(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		require.NoError(t, o.Settle(t.Context()))
		o.stop(3, true)
		o.start(3, withEarlyIndex)
		time.Sleep(checkTime)
		_, err := o.Client().ReplaceState(t.Context(), 3, false)
		require.NoError(t, err)
		_, err = o.Client().Check(t.Context(), client.CheckNow)
		require.NoError(t, err)
		require.Empty(t, o.missing())
	})
}
