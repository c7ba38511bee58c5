package edits

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// A timed shop takes each order only when its timer fires. A request's Kind is the delay, or one of the kinds without a timer.
type (
	timedState struct {
		Orders oarlock.Table[int, string]
		Timers oarlock.Timers
	}
	timedIndexedState struct {
		Orders oarlock.Table[int, string]
		Timers oarlock.Timers
		Index  oarlock.Table[int, bool]
	}
)

// A ticker is a request whose timer is always due again, and does no other work.
const ticker = "ticker"

func schedule(orders *oarlock.Table[int, string], timers *oarlock.Timers, e oarlock.Entry, r request) (bool, error) {
	delay, err := time.ParseDuration(r.Kind)
	switch {
	case r.Kind == ticker:
		timers.Set(e, ticker, 0)
	case err != nil:
		return store(orders, r)
	default:
		timers.Set(e, strconv.Itoa(r.ID), delay)
	}
	return true, nil
}

func fire(orders *oarlock.Table[int, string], timers *oarlock.Timers, e oarlock.Entry, key string, before func(id int)) {
	id, err := strconv.Atoi(key)
	if err != nil {
		time.Sleep(20 * time.Millisecond) // The next firing is overdue when this one ends.
		timers.Set(e, ticker, 0)
		return
	}
	before(id)
	orders.Put(id, order)
}

// newTimedShop returns a shop whose second release writes to Index in its timers. The third does so only if Index is active.
func newTimedShop(atomic bool) (s shop) {
	first := oarlock.NewModel(&timedState{}, func(s *timedState, e oarlock.Entry, r request) (bool, error) {
		return schedule(&s.Orders, &s.Timers, e, r)
	}).OnTimer("Timers", func(s *timedState, e oarlock.Entry, key string) { fire(&s.Orders, &s.Timers, e, key, func(int) {}) })
	if !atomic {
		first.NotAtomic()
	}
	s.propose = first.Propose
	s.stock = oarlock.NewQuery(first, "stock", func(s *timedState, _ bool) (stock, error) {
		return stock{Orders: maps.Collect(s.Orders.All())}, nil
	})
	indexed := func(writesEarly bool) func() statemachine.StateMachine {
		m := oarlock.NewModel(&timedIndexedState{}, func(s *timedIndexedState, e oarlock.Entry, r request) (bool, error) {
			return schedule(&s.Orders, &s.Timers, e, r)
		}).OnTimer("Timers", func(s *timedIndexedState, e oarlock.Entry, key string) {
			fire(&s.Orders, &s.Timers, e, key, func(id int) {
				if writesEarly || s.Index.Active() {
					s.Index.Put(id, true)
				}
			})
		})
		if !atomic {
			m.NotAtomic()
		}
		oarlock.NewQuery(m, "stock", func(s *timedIndexedState, _ bool) (stock, error) {
			return stock{maps.Collect(s.Orders.All()), maps.Collect(s.Index.All())}, nil
		})
		return m.New
	}
	s.releases = [...]func() statemachine.StateMachine{first.New, indexed(true), indexed(false)}
	return s
}

func withTimedShop(t *testing.T, servers int, test func(*testing.T, *tableRollout)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) { test(t, newTimedShop(true).start(t, rand.New(rand.NewPCG(1, 1)), servers, nil)) })
}

// orderAfter sets the timer of an order. The oracle expects that order, so compare only after the delay.
func (o *tableRollout) orderAfter(delay time.Duration) {
	o.send(delay.String())
	if o.acknowledged[o.lastID] != "" {
		o.acknowledged[o.lastID] = order
	}
}

func (o *tableRollout) dismiss() {
	_, err := o.Client().Check(o.t.Context(), client.CheckDismiss)
	require.NoError(o.t, err)
}

// runWithTimers rolls out a release while timers fire at random moments: in a replay, under a hold, or around the activation.
func (o *tableRollout) runWithTimers() (outcome string) {
	release, isHeld, mayCrash := withEarlyIndex, o.oneIn(2), o.oneIn(2)
	if o.oneIn(4) {
		release = withVersionedIndex
	}
	sometimesOrder := func() {
		if o.oneIn(3) {
			o.orderAfter(time.Duration(o.random.Int64N(int64(checkTime)) >> o.random.IntN(10)))
		}
	}
	o.kinds, o.hashTimes[o.anyServer()] = []string{gift}, 50*time.Millisecond
	sometimesOrder()
	if isHeld {
		o.upgrade(client.UpgradeHold)
	}
	o.deploy(release, mayCrash, func() {
		sometimesOrder()
		o.disturb(mayCrash)
	})
	if isHeld {
		sometimesOrder()
		o.upgrade(client.UpgradeRelease)
	}
	time.Sleep(2 * checkTime)
	if release == withVersionedIndex {
		require.Empty(o.t, o.takeAlarms())
		require.True(o.t, o.isIndexActive(), "a correct release waits")
	}
	if o.isIndexActive() {
		o.requireWhole()
		return "activated"
	}
	o.goBack()
	return "went back"
}

func TestAnEarlyWriteOfATimerLosesNoWork(t *testing.T) {
	slowtest.Mark(t)
	seed, outcomes := testcluster.Seed(t), map[string]int{}
	for i := range *tableRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, uint64(i)))
				outcomes[newTimedShop(random.IntN(2) == 0).start(t, random, []int{3, 1, 3, 2}[i%4], nil).runWithTimers()]++
			})
		})
	}
	t.Log(outcomes)
}

// loseTimer lets a timer fire while all servers run the faulty release under a hold.
func (o *tableRollout) loseTimer() {
	o.upgrade(client.UpgradeHold)
	o.restartAll(withEarlyIndex, false)
	o.dismiss() // It precedes the timer, so it does not count.
	o.orderAfter(time.Second)
	time.Sleep(checkTime)
	require.Contains(o.t, o.awaitChecks(), "the work of a timer")
}

func TestATimerThatFailsAlikeOnAllServersKeepsTheWayBackOpen(t *testing.T) {
	withTimedShop(t, 3, func(t *testing.T, o *tableRollout) {
		o.loseTimer()
		require.Contains(t, fmt.Sprint(o.upgrade(client.UpgradeRelease).Blockers), "the work of a timer")
		o.restartAll(withEarlyIndex, false)
		require.False(t, o.isIndexActive())
		o.goBack()
	})
}

func TestALostTimerIsNamedDuringAHoldAndByABackup(t *testing.T) {
	withTimedShop(t, 3, func(t *testing.T, o *tableRollout) {
		o.loseTimer()
		blockers := o.upgrade(client.UpgradeShow).Blockers
		require.Len(t, blockers, 3)
		require.Regexp(t, "the work of a timer.*to give up that work", blockers[0].Reason)
		var notices []string
		_, err := o.Client().Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.ErrorIs(t, err, client.ErrBackup)
		options := client.BackupOptions{Partial: true, Notice: func(text string) { notices = append(notices, text) }}
		info, err := o.Client().Backup(t.Context(), io.Discard, options)
		require.NoError(t, err)
		require.ErrorContains(t, o.Client().RecordBackup(t.Context(), info), "may be wrong")
		require.Contains(t, fmt.Sprint(notices), "has refused writes to a table that is not active yet")
		o.dismiss()
		time.Sleep(time.Second)
		require.Empty(t, o.upgrade(client.UpgradeShow).Blockers)
	})
}

func TestADismissalCoversTheLaterTimersOfItsBuild(t *testing.T) {
	withTimedShop(t, 3, func(t *testing.T, o *tableRollout) {
		o.loseTimer()
		o.stop(3, true) // It misses the dismissal.
		time.Sleep(checkTime)
		o.dismiss()
		o.orderAfter(time.Second)
		o.stop(1, true)
		o.start(1, withEarlyIndex)
		o.start(3, withEarlyIndex)
		time.Sleep(checkTime)
		require.Empty(t, o.awaitChecks())
		o.upgrade(client.UpgradeRelease)
		require.True(t, o.isIndexActive())
	})
}

func TestADismissalDoesNotCoverTheTimersOfAnotherBuild(t *testing.T) {
	for _, servers := range []int{1, 3} {
		withTimedShop(t, servers, func(t *testing.T, o *tableRollout) {
			o.loseTimer()
			o.dismiss()
			require.Empty(t, o.awaitChecks())
			o.shop.releases[withVersionedIndex] = o.shop.releases[withEarlyIndex]
			for _, id := range o.IDs() { // The servers that still run the dismissed build report their dismissal.
				o.stop(id, false)
				o.start(id, withVersionedIndex)
				time.Sleep(checkTime)
				require.Contains(t, o.statusOf(id).Checks.ReplayDiffers, "the work of a timer", "server %d has accepted the lost work", id)
				require.Equal(t, wire.KindEarlyWrites, o.statusOf(id).Checks.ReplayKind)
			}
			require.Contains(t, o.awaitChecks(), "the work of a timer")
		})
	}
}

func TestATimerBetweenTheCheckAndTheActivationIsNotLost(t *testing.T) {
	withTimedShop(t, 3, func(t *testing.T, o *tableRollout) {
		o.upgrade(client.UpgradeHold)
		o.restartAll(withEarlyIndex, false)
		require.NoError(t, o.Client().TransferLeadership(t.Context(), 1))
		o.hashTimes[3] = time.Second
		o.stop(3, false) // The activation needs a check after this start.
		o.start(3, withEarlyIndex)
		o.orderAfter(time.Second / 2) // It fires while server 3 hashes the state from before.
		o.upgrade(client.UpgradeRelease)
		time.Sleep(checkTime)
		require.False(t, o.isIndexActive())
		o.goBack()
	})
}

func TestATimerThatIsAlwaysDueDoesNotPostponeTheActivation(t *testing.T) {
	withTimedShop(t, 3, func(t *testing.T, o *tableRollout) {
		o.upgrade(client.UpgradeHold)
		o.restartAll(withVersionedIndex, false)
		o.send(ticker)
		o.upgrade(client.UpgradeRelease)
		require.True(t, o.isIndexActive())
	})
}

// The ticker keeps a clock entry in the log at every moment, so one of these delays ends in the last entry before the activation.
func TestATimerInTheLastEntryBeforeTheActivationIsNotLost(t *testing.T) {
	for delay := time.Duration(0); delay < 200*time.Millisecond; delay += 20 * time.Millisecond {
		withTimedShop(t, 1, func(t *testing.T, o *tableRollout) {
			o.upgrade(client.UpgradeHold)
			o.restartAll(withEarlyIndex, false)
			o.send(ticker)
			clear(o.acknowledged) // The ticker leaves no order.
			o.orderAfter(delay)
			o.upgrade(client.UpgradeRelease)
			time.Sleep(time.Second)
			if o.isIndexActive() {
				require.Empty(t, o.missing(), "with a delay of %v", delay)
			}
		})
	}
}
