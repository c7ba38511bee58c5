package edits

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A lastOldServer is server 3 of a rollout in which the others already have the next release.
type lastOldServer struct {
	*ledgerRollout
	commandStall, hashStall atomic.Int64 // how long its next command and its next hash take
	checkInterval           time.Duration
}

type stallingHash struct {
	layer
	stall *atomic.Int64
}

func (s stallingHash) StateHash() uint64 {
	time.Sleep(time.Duration(s.stall.Swap(0)))
	return s.layer.StateHash()
}

func (o *lastOldServer) begin(t *testing.T, next ledgerRelease, hashTime time.Duration) {
	o.ledgerRollout = newRollout(t, rand.New(rand.NewPCG(1, 1)))
	stalling := ledgerReleaseOf("first", oarlock.NewModel(newLedger[stamp](), func(l *ledger[stamp], e oarlock.Entry, b booking) (booked, error) {
		time.Sleep(time.Duration(o.commandStall.Swap(0)))
		return bookFirst(l, e, b)
	}), func(l *ledger[stamp]) booked { return l.Booked })
	o.Cluster = servertest.Start(t, servertest.Options{
		Configure: func(id raft.ServerID, all *server.Options) {
			if !o.isNew[id] {
				all.Group.CheckInterval = o.checkInterval
			}
		},
		Machine: func(id raft.ServerID) statemachine.StateMachine {
			if o.isNew[id] {
				return buildOf(next.new(), 2, hashTime)
			}
			return buildOf(stallingHash{stalling.new().(layer), &o.hashStall}, 1, hashTime)
		},
	})
	time.Sleep(checkTime)
	o.rollOutTo(1, 2)
}

// requireLastingAnswers sends payments with a fee. Whichever program has answered one, the cluster must keep that answer.
func (o *lastOldServer) requireLastingAnswers(during time.Duration) {
	answers := booked{}
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(during / 10) {
		if got, err := o.pay(true); err == nil {
			answers[len(o.sent)] = got[len(o.sent)]
		}
	}
	require.NotEmpty(o.t, answers, "a minority has stopped the writes")
	time.Sleep(9 * checkTime)
	final, err := o.pay(false)
	require.NoError(o.t, err)
	for id, amount := range answers {
		require.Equal(o.t, amount, final[id], "the payment %d", id)
	}
	require.True(o.t, slices.ContainsFunc(o.IDs(), o.isStopped), "the difference is not noticed")
}

func TestAStalledServerWithTheTrustedBuildUndoesNoAnswer(t *testing.T) {
	for _, stall := range []time.Duration{2 * time.Second, 9 * time.Second, time.Minute} {
		for _, isHash := range []bool{false, true} {
			t.Run(fmt.Sprint(stall, " in the hash: ", isHash), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					var o lastOldServer
					o.begin(t, faultyLedgers[0], 0)
					o.transferTo(1)
					if isHash {
						o.hashStall.Store(int64(stall))
					} else {
						o.commandStall.Store(int64(stall))
					}
					o.mustPay(false)
					time.Sleep(200 * time.Millisecond)
					o.requireLastingAnswers(stall)
				})
			})
		}
	}
}

func TestALeaderThatOnceMissedASealStillComparesItsAnswers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var o lastOldServer
		o.begin(t, faultyLedgers[0], 500*time.Millisecond)
		o.transferTo(3)
		o.mustPay(false)
		time.Sleep(70 * time.Millisecond)
		o.Isolate(1)
		require.NoError(t, o.Server(1).TakeSnapshot(o.limited(), raft.DefaultGroup))
		o.Heal()
		time.Sleep(time.Second)
		o.transferTo(1)
		o.Network().SetFaultsBetween(3, 1, memnet.Faults{DelayMin: time.Millisecond, DelayMax: time.Millisecond})
		o.requireLastingAnswers(time.Second)
	})
}

func TestAServerWithoutAutomaticChecksCostsNoSealForEachWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := lastOldServer{checkInterval: -1}
		o.begin(t, correctLedgers[0], 500*time.Millisecond)
		o.transferTo(1)
		o.mustPay(true)
		before := o.statusOf(1).Checks.Checks
		for range 20 {
			o.mustPay(true)
		}
		require.Less(t, o.statusOf(1).Checks.Checks-before, uint64(5))
	})
}
