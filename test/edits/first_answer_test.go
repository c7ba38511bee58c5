package edits

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// Only the first changed command of a rollout can get a wrong answer, and random disturbances rarely meet it. So these tests aim
// theirs at that command. None keeps the previous program away for two election timeouts, after which no answer waits for it.

type hallEvent struct {
	name string
	do   func(*hallRollout)
}

// hallPasts leave the leader with an outdated picture of the server that runs the previous program.
var hallPasts = []hallEvent{
	{"some sales, whose results may differ", func(o *hallRollout) { o.virtualTimeOfSales() }},
	{"the old server restarts", func(o *hallRollout) { o.restart(o.old, o.oneIn(2), false) }},
	{"the old server falls behind", func(o *hallRollout) {
		o.Isolate(o.old)
		o.virtualTimeOfSales()
		o.Heal()
	}},
	{"the old server falls behind, and catches up under another leader", func(o *hallRollout) {
		leader, other := o.leader(), o.otherNewServer()
		o.Isolate(o.old)
		o.virtualTimeOfSales()
		o.transferTo(other)
		o.Heal()
		time.Sleep(checkTime)
		o.transferTo(leader)
	}},
}

// Accidents happen while the changed command is executed.
var (
	networkAccidents = []hallEvent{
		{"nothing", func(*hallRollout) {}},
		{"the old server's messages are lost", func(o *hallRollout) { o.cutBriefly(o.old, o.leader()) }},
		{"the messages to the old server are lost", func(o *hallRollout) { o.cutBriefly(o.leader(), o.old) }},
	}
	hallAccidents = append([]hallEvent{
		{"the leader steps down", func(o *hallRollout) { o.t.Log(o.Client().StepDown(o.limited())) }},
		{"the leader restarts", func(o *hallRollout) {
			if leader := o.leader(); leader != o.old {
				o.restart(leader, o.oneIn(2), true)
			}
		}},
	}, networkAccidents...)
)

// prepare rolls the release out, and returns the accidents that the resulting cluster must withstand.
func (o *hallRollout) prepare() []hallEvent {
	if o.oneIn(5) {
		o.t.Log("event: both new servers start at once, and learn late what the old one runs")
		time.Sleep(checkTime)
		ids := o.shuffled()
		o.old = ids[0]
		o.transferTo(ids[1])
		o.startNewServersAtOnce(ids[1], ids[2])
		return hallAccidents
	}
	o.rollOut().delayOldServer(time.Duration(o.random.IntN(3)) * 5 * time.Millisecond)
	for range o.random.IntN(3) {
		o.happen(hallPasts)
		time.Sleep(time.Second)
	}
	switch o.random.IntN(6) {
	case 0:
		o.t.Log("event: the other new server is down")
		o.stop(o.otherNewServer(), o.oneIn(2))
	case 1:
		o.t.Log("event: a hash takes much longer than the last")
		o.oldHashTime.Store(int64(4 * time.Second))
		o.newHashTime.Store(int64(4 * time.Second))
		return networkAccidents // Another leader could not tell the old server's hash from a hang.
	case 2:
		o.t.Log("event: both new servers restart, and learn late what the old one runs")
		o.startNewServersAtOnce(o.leader(), o.otherNewServer())
	case 3:
		o.t.Log("event: every hash is slow")
		o.oldHashTime.Store(int64(2 * time.Second))
		o.newHashTime.Store(int64(2 * time.Second))
		o.check(client.CheckNow)
	}
	return hallAccidents
}

func (o *hallRollout) startNewServersAtOnce(leader, follower raft.ServerID) {
	o.stop(follower, false)
	o.stop(leader, o.oneIn(2))
	o.delayOldServer(200 * time.Millisecond)
	o.start(leader, true)
	o.start(follower, true)
}

func (o *hallRollout) happen(events []hallEvent) {
	event := events[o.random.IntN(len(events))]
	o.t.Log("event:", event.name)
	event.do(o)
}

// leader asks the old server, because a leader that holds its callers confirms nothing.
func (o *hallRollout) leader() raft.ServerID {
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		if leader := o.Server(o.old).Status().Groups[0].Leader; leader != 0 && o.Server(leader) != nil {
			return leader
		}
		require.Less(o.t, time.Since(began), checkTime, "no leader")
	}
}

func (o *hallRollout) otherNewServer() raft.ServerID {
	leader := o.leader()
	return slices.DeleteFunc(o.IDs(), func(id raft.ServerID) bool { return id == o.old || id == leader })[0]
}

func (o *ledgerRollout) transferTo(id raft.ServerID) {
	require.NoError(o.t, o.Client().TransferLeadership(o.limited(), id))
	time.Sleep(100 * time.Millisecond) // The old server learns of it.
}

func (o *hallRollout) delayOldServer(by time.Duration) {
	for _, id := range o.IDs() {
		faults := memnet.Faults{DelayMin: by, DelayMax: by}
		require.NoError(o.t, errors.Join(o.Network().SetFaultsBetween(o.old, id, faults), o.Network().SetFaultsBetween(id, o.old, faults)))
	}
}

func (o *hallRollout) cutBriefly(from, to raft.ServerID) {
	o.Network().Cut(from, to)
	time.Sleep(time.Duration(o.random.IntN(200)) * time.Millisecond)
	o.Heal()
}

// buyAtOnce sends the tickets that expose each faulty release, within a few milliseconds of an accident.
func (o *hallRollout) buyAtOnce(accidents []hallEvent) error {
	const spread = 20 * time.Millisecond
	var running sync.WaitGroup
	failures := make([]error, 4)
	for i := range failures {
		t := ticket{Seat: -(i % 2) * 1000 * i, IsSpecial: true, IsMild: o.oneIn(2) && i > 1}
		delay := time.Duration(o.random.Int64N(int64(spread)))
		running.Go(func() {
			time.Sleep(delay)
			failures[i] = o.buy(o.t.Context(), t)
		})
	}
	time.Sleep(time.Duration(o.random.Int64N(int64(spread))))
	o.happen(accidents)
	running.Wait()
	return errors.Join(failures...)
}

func TestNoAccidentLetsAFaultyLeaderGiveItsFirstWrongAnswer(t *testing.T) {
	seed := testcluster.Seed(t)
	for i := range 3 * *ledgerRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				o := startHall(t, rand.New(rand.NewPCG(seed, uint64(i))), faultyHalls[i%len(faultyHalls)])
				t.Log("unanswered:", o.buyAtOnce(o.prepare())) // Slow hashes can outlast a call.
				o.oldHashTime.Store(0)
				o.newHashTime.Store(0)
				o.delayOldServer(0)
				o.requireTrueAnswers()
			})
		})
	}
}

func TestARefusalThatNoCheckDecidesIsNotAcknowledged(t *testing.T) {
	withHall(t, faultyHalls[0], func(t *testing.T, o *hallRollout) {
		o.oldHashTime.Store(int64(checkTime))
		_, err := firstHall.Propose(o.limited(), sessionless{o.Server(o.leader())}, ticket{ID: -1, IsSpecial: true})
		require.ErrorIs(t, err, client.ErrUnknown)
		require.ErrorContains(t, err, "oarlock verify")
		o.oldHashTime.Store(0)
		time.Sleep(2 * checkTime)
		require.True(t, o.isStopped(o.newServer()), "the late hash is still proof")
	})
}

func TestAServerThatIsDownDoesNotDelayTheCheckOfAHarmlessDifference(t *testing.T) {
	withHall(t, correctHalls[3], func(t *testing.T, o *hallRollout) {
		o.stop(o.otherNewServer(), true)
		require.Less(t, o.virtualTimeOfSales(), 60*time.Millisecond)
	})
}

func TestAHarmlessDifferenceDoesNotHideARefusalThatChangesTheState(t *testing.T) {
	withHall(t, faultyHalls[2], func(t *testing.T, o *hallRollout) {
		o.newHashTime.Store(int64(100 * time.Millisecond))
		checks := o.statusOf(o.old).Checks.Checks
		require.NoError(t, o.buy(t.Context(), ticket{Seat: 1})) // Its result is reworded.
		time.Sleep(time.Millisecond)
		require.Greater(t, o.statusOf(o.old).Checks.Checks, checks, "the answers were equal")
		require.NoError(t, o.buy(t.Context(), ticket{IsSpecial: true}))
		o.requireTrueAnswers()
	})
}

func TestARefusalByOnlyOneBuildStopsItAlthoughTheStatesAreEqual(t *testing.T) {
	withHall(t, faultyHalls[1], func(t *testing.T, o *hallRollout) {
		require.NoError(t, o.buy(t.Context(), ticket{IsSpecial: true, IsMild: true})) // The first release refuses it by a result.
		time.Sleep(time.Second)
		for _, id := range o.IDs() {
			require.Equal(t, id != o.old, o.isStopped(id), "server %d", id)
		}
		o.requireTrueAnswers()
	})
}

func TestALeaderThatHasSeenProofSendsNoAnswerWhileItWaitsForAVoter(t *testing.T) {
	withHall(t, faultyHalls[0], func(t *testing.T, o *hallRollout) {
		o.stop(o.otherNewServer(), true)
		require.NoError(t, o.buy(t.Context(), ticket{IsSpecial: true, IsMild: true}))
		o.requireTrueAnswers()
	})
}

func TestAServerThatStopsBeforeItsFirstCheckKeepsTheWayBack(t *testing.T) {
	withLedger(t, 3, faultyLedgers[2], func(t *testing.T, o *ledgerRollout) { // Its results are right, so no answer needs a seal.
		o.mustPay(false)
		o.transferTo(3)
		o.rollOutTo(1)
		time.Sleep(checkTime)
		o.mustPay(true)
		require.NoError(t, o.Settle(t.Context()))
		o.Isolate(1)
		require.False(t, o.isStopped(1), "the seal was faster")
		o.stop(1, false)
		o.Heal()
		o.start(1, false)
		time.Sleep(checkTime)
		require.False(t, o.isStopped(1), "going back needs no repair")
		require.True(t, o.check(client.CheckNow).Agrees())
	})
}

func TestANextLeaderWaitsForTheHashOfThePreviousProgram(t *testing.T) {
	withHall(t, faultyHalls[0], func(t *testing.T, o *hallRollout) {
		o.oldHashTime.Store(int64(2 * time.Second))
		other := o.otherNewServer()
		var checking sync.WaitGroup
		defer checking.Wait()
		ctx := o.limited()
		checking.Go(func() {
			_, err := o.Client().Check(ctx, client.CheckNow)
			t.Log("the check:", err) // The transfer interrupts it.
		})
		time.Sleep(10 * time.Millisecond)
		o.oldHashTime.Store(0)
		o.transferTo(other)
		require.NoError(t, o.buy(t.Context(), ticket{IsSpecial: true}))
		time.Sleep(checkTime)
		o.requireTrueAnswers()
	})
}
