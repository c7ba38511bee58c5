package edits

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// The releases of a buggy shop. Each stores a request before it looks at its kind.
const (
	panicsAtInvalidOrders = iota
	panicsAtOrders        // a faulty release: the first completes those
	refusesInvalidOrders  // the correction of the first
)

func newBuggyShop() (s shop) {
	type state = shopState[oarlock.Table[int, string]]
	release := func(panicsAt string) func() statemachine.StateMachine {
		m := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, r request) (bool, error) {
			s.Orders.Put(r.ID, r.Kind)
			if r.Kind == panicsAt {
				return r.Kind[len(panicsAt)] == 0, nil
			} else if r.Kind == "" {
				return 1/len(r.Kind) == 0, nil
			}
			return store(&s.Orders, r)
		})
		s.propose = m.Propose
		s.stock = oarlock.NewQuery(m, "stock", func(s *state, _ bool) (stock, error) { return stock{Orders: maps.Collect(s.Orders.All())}, nil })
		return m.New
	}
	s.releases = [...]func() statemachine.StateMachine{release(invalidOrder), release(order), release("")}
	return s
}

// requireOnlyAcknowledged compares every replica with the oracle.
func (o *tableRollout) requireOnlyAcknowledged() {
	o.requireWhole()
	for _, id := range o.IDs() {
		got, err := o.shop.stock.Ask(o.t.Context(), replicaOf{o.Server(id)}, true)
		require.NoError(o.t, err)
		require.Len(o.t, got.Orders, len(o.acknowledged))
	}
}

func TestAThousandPanicsStopNothingAndTheirCorrectionRollsOut(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		o := newBuggyShop().start(t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)), 3, nil)
		o.kinds = []string{order, invalidOrder}
		checksBefore := o.statusOf(1).Checks.Checks
		for range 1000 {
			o.send(invalidOrder)
			o.sendSome()
		}
		o.requireOnlyAcknowledged()
		require.Less(t, o.statusOf(1).Checks.Checks-checksBefore, uint64(20))
		alarms := o.takeAlarms()
		require.Len(t, alarms, 3, "each server logs one stack")
		require.Regexp(t, `index out of range.*stack=.*panics_test.go`, alarms[0])
		require.Equal(t, 3, strings.Count(o.problems(), "has hit a bug"))

		o.deploy(refusesInvalidOrders, true, func() {
			o.sendSome()
			require.Empty(t, o.awaitChecks())
		})
		o.requireOnlyAcknowledged()
		require.Empty(t, o.problems())
	})
}

func TestADismissalEndsTheReportOfAPanic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := newBuggyShop().start(t, rand.New(rand.NewPCG(1, 1)), 3, nil)
		o.send(invalidOrder)
		time.Sleep(time.Second)
		require.Contains(t, o.problems(), "has hit a bug")
		o.takeAlarms()
		_, err := o.shop.propose(t.Context(), o.Client(), request{})
		require.ErrorContains(t, err, "has hit a bug")
		time.Sleep(time.Second)
		require.Contains(t, fmt.Sprint(o.takeAlarms()), "divide by zero", "one bug hides another")
		o.dismiss()
		time.Sleep(time.Second)
		require.Empty(t, o.problems())
	})
}

// runFaultyRelease starts a release that panics at acknowledged commands, and then goes back.
func (o *tableRollout) runFaultyRelease() {
	o.kinds = []string{order, invalidOrder, gift}
	o.send(gift)
	time.Sleep(checkTime)
	for range 2 {
		o.sendSome()
		o.disturb(true)
	}
	o.send(order)
	time.Sleep(checkTime) // Only its seal then shows that the order was completed.
	o.restartAll(panicsAtOrders, true)
	require.Contains(o.t, o.awaitChecks(), "start the previous program")
	for _, id := range o.IDs() {
		if o.oneIn(2) { // A snapshot must not make the loss final.
			require.ErrorIs(o.t, o.Server(id).TakeSnapshot(o.t.Context(), raft.DefaultGroup), server.ErrQuarantined)
		}
	}
	if o.oneIn(2) {
		o.restartAll(panicsAtOrders, o.oneIn(2))
		require.Contains(o.t, o.awaitChecks(), "start the previous program", "a restart has ended the stop")
	}
	o.restartAll(panicsAtInvalidOrders, o.oneIn(2))
	o.requireOnlyAcknowledged()
}

// panickingLedger returns a model that hits a bug at each payment with a fee.
func panickingLedger() *oarlock.Model[*ledger[stamp], booking, booked] {
	return oarlock.NewModel(newLedger[stamp](), func(l *ledger[stamp], e oarlock.Entry, b booking) (booked, error) {
		if b.HasFee {
			b.Amount /= len(l.Fees)
		}
		return bookFirst(l, e, b)
	}).Atomic()
}

// Nothing tells a new panic in the tail from an old one (design/upgrades.md#limits).
func TestOnlyAPanicAtASealedCommandBlocksTheActivation(t *testing.T) {
	first := ledgerRelease{"atomic", oarlock.NewModel(newLedger[stamp](), bookFirst).Atomic().New}
	next := ledgerRelease{"a panic", panickingLedger().Version(2, nil, nil).New}
	for _, c := range []struct {
		servers  int
		isSealed bool
	}{{1, true}, {3, true}, {3, false}} {
		bubble.Test(t, func(t *testing.T) {
			o := startLedgerFrom(t, rand.New(rand.NewPCG(1, 1)), c.servers, first, next)
			o.mustPay(true)
			require.NoError(t, o.Settle(t.Context()))
			if c.isSealed {
				o.check(client.CheckNow)
			}
			for _, id := range o.IDs() {
				o.stop(id, true)
			}
			for _, id := range o.IDs() {
				o.start(id, true)
			}
			time.Sleep(checkTime)
			require.Contains(t, o.problems(), "has hit a bug")
			if c.isSealed {
				status := o.upgrade(client.UpgradeShow)
				require.Equal(t, uint64(1), status.Version, "the previous program can no longer execute the payment")
				require.Contains(t, fmt.Sprint(status.Blockers), "start the previous program")
				o.check(client.CheckDismiss)
				time.Sleep(checkTime)
			}
			require.Equal(t, uint64(2), o.upgrade(client.UpgradeShow).Version)
		})
	}
}

func TestAnOldPanicBeforeTheLastKillDoesNotBlockTheNextRelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		first, next := ledgerRelease{"a panic", panickingLedger().New}, ledgerRelease{"the same panic", panickingLedger().Version(2, nil, nil).New}
		o := startLedgerFrom(t, rand.New(rand.NewPCG(1, 1)), 3, first, next)
		for _, id := range o.IDs() {
			_, err := o.pay(true)
			require.ErrorContains(t, err, "has hit a bug")
			o.restart(id, true, true)
			o.awaitComparison(id)
			require.Empty(t, o.statusOf(id).Checks.ReplayDiffers)
		}
		require.True(t, o.isActivated())
	})
}

func TestAReleaseThatPanicsAtASealedCommandErasesNothing(t *testing.T) {
	seed, count := testcluster.Seed(t), *tableRollouts
	if testing.Short() {
		count = 2
	}
	for i := range count {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				newBuggyShop().start(t, rand.New(rand.NewPCG(seed, uint64(i))), []int{3, 1}[i%2], nil).runFaultyRelease()
			})
		})
	}
}
