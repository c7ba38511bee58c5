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

// requireNoReplacement checks that nothing advises to replace a state, and that the server refuses it.
func (o *tableRollout) requireNoReplacement(id raft.ServerID) {
	result, err := o.Client().Check(o.t.Context(), client.CheckNow)
	require.NoError(o.t, err)
	require.Contains(o.t, fmt.Sprint(result.Differences), "start the previous program")
	require.NotContains(o.t, fmt.Sprint(result, o.problems(), o.takeAlarms()), "state replace")
	_, err = o.Client().ReplaceState(o.t.Context(), id, false)
	require.ErrorIs(o.t, err, client.ErrRejected)
	require.ErrorContains(o.t, err, "the replacement would lose them")
}

// outvoteThirdServer gives the first two servers the faulty release, which refuses an acknowledged order in its replay.
// They serve only because an operator accepts that.
func (o *tableRollout) outvoteThirdServer() {
	o.send(order)
	require.NoError(o.t, o.Settle(o.t.Context()))
	for _, id := range []raft.ServerID{1, 2} {
		o.stop(id, true)
		o.start(id, withEarlyIndex)
		time.Sleep(checkTime)
	}
	o.dismiss()
	time.Sleep(checkTime)
	require.NoError(o.t, o.Client().TransferLeadership(o.t.Context(), 1))
}

func TestTheStateOfThePreviousProgramIsNotReplacedByOneThatLacksWrites(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.outvoteThirdServer()
		o.requireNoReplacement(3)
		o.stop(3, false)
		o.start(3, withoutIndex)
		require.NotContains(t, o.problems(), "state replace", "the advice returns after a restart")
		o.restartAll(withoutIndex, false)
		o.requireWhole()
	})
}

func TestForceReplacesAStateByOneThatLacksWrites(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.outvoteThirdServer()
		_, err := o.Client().ReplaceState(t.Context(), 3, true)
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
