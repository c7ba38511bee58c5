package edits

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// enlargeState makes the hashes of each server slow from its next start on.
func (o *tableRollout) enlargeState() {
	for _, id := range o.IDs() {
		o.hashTimes[id] = time.Second
	}
}

func TestTheFirstCommandAfterAStartOfAllServersWaitsForTheNewTable(t *testing.T) {
	for _, servers := range []int{1, 3} {
		t.Run(fmt.Sprint(servers), func(t *testing.T) {
			withShop(t, servers, nil, func(t *testing.T, o *tableRollout) {
				o.send(gift)
				time.Sleep(checkTime)
				o.enlargeState()
				for _, id := range o.IDs() {
					o.stop(id, false)
				}
				for _, id := range o.IDs() {
					o.start(id, withEarlyIndex)
				}
				o.send(order)
				require.Empty(t, o.refused)
				for _, alarm := range o.takeAlarms() {
					require.Contains(t, alarm, "hashing the state is slow")
				}
			})
		})
	}
}

func TestTheLastMemberWaitOfARolloutWaitsForTheCheckOfANewTable(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(gift)
		time.Sleep(checkTime)
		o.enlargeState()
		for _, id := range o.IDs() {
			if id == 3 { // A leader that has served no command would let the next one wait.
				require.NoError(t, o.Client().TransferLeadership(t.Context(), 1))
			}
			o.send(gift)
			time.Sleep(checkTime)
			o.stop(id, false)
			o.start(id, withEarlyIndex)
			require.Empty(t, o.awaitChecks())
			time.Sleep(300 * time.Millisecond) // The command checks twice, with an election timeout between.
			require.Empty(t, o.awaitChecks())
		}
		o.send(order)
		require.Empty(t, o.refused)
	})
}

func TestADoubtOutlastsTheServersThatHaveReplayedTheCommand(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		for _, id := range o.IDs() {
			o.stop(id, true)
			time.Sleep(checkTime) // The leader refuses to replace a store that it has just seen.
			member, err := o.Replace(id)
			require.NoError(t, err)
			o.start(id, withEarlyIndex)
			_, err = o.Client().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeReplace, Member: member}}})
			require.NoError(t, err)
			time.Sleep(checkTime)
		}
		require.False(t, o.isIndexActive())
		o.goBack()
	})
}

func TestAServerThatHasMissedTheCommandSharesTheDoubt(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		require.NoError(t, o.Client().TransferLeadership(t.Context(), 1))
		o.stop(3, true)
		o.send(order)
		o.stop(1, true)
		o.stop(2, true)
		o.start(1, withEarlyIndex) // It needs server 3 to commit, so its first heartbeats do not cover the order.
		o.start(3, withEarlyIndex)
		time.Sleep(checkTime)
		o.start(2, withEarlyIndex)
		time.Sleep(checkTime)
		require.False(t, o.isIndexActive(), "a server that knows nothing has sealed the loss")
		o.goBack()
	})
}

func TestASnapshotThatLacksRefusedCommandsIsReported(t *testing.T) {
	withShop(t, 1, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		require.NoError(t, o.Server(1).TakeSnapshot(t.Context(), raft.DefaultGroup))
		time.Sleep(checkTime)
		require.Contains(t, strings.Join(o.takeAlarms(), ""), "take a new backup after going back")
	})
}

func TestAMajorityThatLacksWritesDoesNotQuarantineTheRightState(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		require.NoError(t, o.Settle(t.Context()))
		for _, id := range o.IDs() {
			o.stop(id, id != 3) // Only server 3 takes a snapshot, and so keeps the order.
		}
		for _, id := range o.IDs() {
			o.start(id, withEarlyIndex)
		}
		time.Sleep(checkTime)
		for _, id := range o.IDs() {
			require.Equal(t, id != 3, o.statusOf(id).Checks.Quarantined, "server %d", id)
		}
		require.False(t, o.isIndexActive())
		require.NotContains(t, o.problems(), "state replace")
		require.NotContains(t, o.problems(), "differed from the majority")
		o.goBack()
		require.NotContains(t, o.problems(), "not active yet")
	})
}

func TestNoReadLacksACommandThatAnEarlyWriteHasEnded(t *testing.T) {
	for seed := range uint64(*tableRollouts) {
		bubble.Test(t, func(t *testing.T) {
			o, nextBuild := newRollout(t, rand.New(rand.NewPCG(seed, 7))), 1+int(seed%2) // One executable may hold both programs.
			o.Cluster = servertest.Start(t, servertest.Options{Seed: seed + 1, Machine: func(id raft.ServerID) statemachine.StateMachine {
				if o.isNew[id] {
					return buildOf(ledgerWithMovedTable("").new(), nextBuild, 0)
				}
				return buildOf(firstLedger.new(), 1, 0)
			}})
			time.Sleep(checkTime)
			o.transferTo(2)
			o.restart(1, o.oneIn(2), true)
			time.Sleep(time.Duration(o.random.IntN(200)) * time.Millisecond)
			for range 3 {
				o.mustPay(true)
				if got, err := o.read(1); err == nil {
					o.requireRight(got, fmt.Sprint("a read with seed ", seed))
				}
			}
			o.restart(1, o.oneIn(2), false)
			time.Sleep(checkTime)
			o.requireAllServe()
		})
	}
}
