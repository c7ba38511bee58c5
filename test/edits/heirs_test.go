package edits

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// missFee gives server 1 a faulty release, and cuts it off. Only the previous program then executes a payment with a fee.
func (o *ledgerRollout) missFee() {
	o.mustPay(false)
	time.Sleep(time.Second)
	o.restart(1, false, true)
	time.Sleep(checkTime)
	require.NoError(o.t, o.Client().TransferLeadership(o.limited(), 3))
	o.Isolate(1)
	o.mustPay(true)
	time.Sleep(time.Second)
}

func TestHeirsWithSnapshotsOfDifferentEntriesDoNotOutvoteTheEvidence(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(_ *testing.T, o *ledgerRollout) {
		o.missFee()
		o.stop(2, false)
		o.stop(1, false)
		o.Heal()
		o.start(1, true)
		o.mustPay(false)
		o.stop(3, false)
		o.start(2, true)
		o.start(3, true)
		time.Sleep(checkTime)
		o.requireNoWrongAnswer(true, false)
		o.goBack()
	})
}

func TestHeirsThatAgreeStillWaitForTheServerThatExecutesTheirEntries(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.missFee()
		for range 2 { // The second restart must not make them forget.
			for _, id := range []raft.ServerID{2, 3} {
				o.restart(id, false, true)
				time.Sleep(checkTime)
			}
		}
		o.Heal()
		time.Sleep(checkTime)
		o.requireNoWrongAnswer(true, false)
		require.False(t, o.isActivated())
		o.goBack()
	})
}

func TestADifferenceBetweenTwoNewServersExcusesNoThird(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.missFee()
		o.restart(2, false, true)
		const delay = 20 * time.Millisecond
		require.NoError(t, o.Network().SetFaults(memnet.Faults{DelayMin: delay, DelayMax: delay}))
		o.Heal()
		for began := time.Now(); len(o.Server(3).Status().Groups[0].Checks.Differences) == 0; time.Sleep(time.Millisecond) {
			require.Less(t, time.Since(began), checkTime, "no check finds the difference")
		}
		time.Sleep(time.Millisecond) // It stores the finding, but has not learned that the others have stopped.
		o.restart(3, true, true)
		time.Sleep(checkTime)
		o.requireNoWrongAnswer(true, false)
		o.goBack()
	})
}

func TestAnIdleGroupActivatesACorrectReleaseOnceItsHeirsAreCompared(t *testing.T) {
	withLedger(t, 3, correctLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.mustPay(true)
		time.Sleep(time.Second)
		for _, id := range []raft.ServerID{1, 2} {
			o.restart(id, false, true)
			time.Sleep(checkTime)
		}
		require.NoError(t, o.Client().TransferLeadership(o.limited(), 2))
		time.Sleep(checkTime)
		o.Isolate(1)
		o.restart(3, false, true)
		o.awaitComparison(3)
		time.Sleep(6 * checkTime)
		o.Heal()
		time.Sleep(checkTime)
		require.True(t, o.isActivated(), "%v", o.upgrade(client.UpgradeShow).Blockers)
	})
}

func TestAReleaseWhoseHashFailsIsActivated(t *testing.T) {
	next := correctLedgers[0]
	withLedger(t, 3, ledgerRelease{"hashless", func() statemachine.StateMachine { return hashless{next.new().(layer)} }},
		func(t *testing.T, o *ledgerRollout) {
			o.mustPay(true)
			time.Sleep(time.Second)
			for _, id := range o.IDs() {
				o.restart(id, false, true)
				time.Sleep(checkTime)
			}
			require.True(t, o.isActivated(), "%v", o.upgrade(client.UpgradeShow).Blockers)
		})
}

func TestAServerThatDivergesDoesNotStopTheHeirsThatHaveAgreedWithIt(t *testing.T) {
	damaged := editedLedger("the same build on a faulty machine", func(l *ledger[stamp], b booking) { l.Fees[b.ID]++ })
	withLedger(t, 5, correctLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.stop(5, false)
		running := []raft.ServerID{1, 2, 3, 4}
		for _, id := range running {
			if id == 4 { // It inherits the most.
				o.next = damaged
			}
			o.mustPay(false)
			time.Sleep(time.Second)
			o.restart(id, false, true)
			time.Sleep(checkTime)
		}
		o.mustPay(true)
		time.Sleep(checkTime)
		for _, id := range running {
			require.Equal(t, id == 4, o.isStopped(id), "server %d", id)
		}
	})
}

func TestTheReplayOfTheLastServerStopsThoseThatHadNothingToReplay(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(_ *testing.T, o *ledgerRollout) {
		o.mustPay(true)
		time.Sleep(checkTime)
		for _, id := range o.IDs() {
			o.restart(id, id == 3, true)
			time.Sleep(checkTime)
		}
		o.requireNoWrongAnswer(true, false)
		o.goBack()
	})
}
