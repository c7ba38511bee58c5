package edits

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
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

// requireStopped requires that exactly these servers are stopped, and that the others give the right answer.
func (o *ledgerRollout) requireStopped(ids ...raft.ServerID) {
	o.t.Helper()
	for _, id := range o.IDs() {
		require.Equal(o.t, !slices.Contains(ids, id), o.serves(id), "server %d: %s", id, o.problems())
	}
}

// carelessRollouts give every server a faulty release, whatever the servers report. Each returns those that have executed the changed
// command with it. The others have the right state in a snapshot.
var carelessRollouts = map[string]func(*ledgerRollout) []raft.ServerID{
	"snapshots of different entries": func(o *ledgerRollout) []raft.ServerID {
		o.missFee()
		o.stop(2, false)
		o.stop(1, false)
		o.Heal()
		o.start(1, true)
		o.mustPay(false)
		o.stop(3, false)
		o.start(2, true)
		o.start(3, true)
		return []raft.ServerID{1}
	},
	"the others agree while one is cut off": func(o *ledgerRollout) []raft.ServerID {
		o.missFee()
		for _, id := range []raft.ServerID{2, 3, 2, 3} { // The second restart must not make them forget.
			o.restart(id, false, true)
			time.Sleep(checkTime)
		}
		o.Heal()
		return []raft.ServerID{1}
	},
	"only the last server replays": func(o *ledgerRollout) []raft.ServerID {
		o.mustPay(true)
		for _, id := range o.IDs() {
			time.Sleep(checkTime)
			o.restart(id, id == 3, true)
		}
		return []raft.ServerID{3}
	},
	"only the last server has a snapshot": func(o *ledgerRollout) []raft.ServerID {
		o.rollOutTo(1, 2)
		o.mustPay(true)
		time.Sleep(checkTime)
		require.NoError(o.t, o.Server(3).TakeSnapshot(o.limited(), raft.DefaultGroup))
		o.restart(3, false, true)
		return []raft.ServerID{1, 2}
	},
	"three states after a start of all servers": func(o *ledgerRollout) []raft.ServerID {
		o.transferTo(3)
		o.mustPay(true)
		o.stop(1, false)
		o.mustPay(true)
		time.Sleep(time.Second)
		require.NoError(o.t, o.Server(2).TakeSnapshot(o.limited(), raft.DefaultGroup))
		o.mustPay(true)
		o.stop(2, true)
		o.stop(3, false)
		for _, id := range o.IDs() {
			o.start(id, true)
		}
		return []raft.ServerID{1, 2}
	},
}

func TestACarelessRolloutStopsTheServersThatExecuteAChangedCommand(t *testing.T) {
	for name, rollOut := range carelessRollouts {
		t.Run(name, func(t *testing.T) {
			withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
				wrong := rollOut(o)
				time.Sleep(checkTime)
				o.mustPay(false)
				o.requireStopped(wrong...)
				require.False(t, o.isActivated())
				require.False(t, o.goBack(), "going back needs no repair")
			})
		})
	}
}

// rollOutTo restarts servers with the next release, and waits for each.
func (o *ledgerRollout) rollOutTo(ids ...raft.ServerID) {
	for _, id := range ids {
		o.restart(id, false, true)
		o.awaitComparison(id)
	}
}

func TestASecondCanaryIsComparedWithTheTrustedBuild(t *testing.T) {
	withLedger(t, 3, correctLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.upgrade(client.UpgradeHold)
		o.rollOutTo(1)
		o.mustPay(true)
		o.next = faultyLedgers[0]
		o.edits++
		o.rollOutTo(1)
		o.transferTo(1)
		o.mustPay(true)
		o.requireStopped(1)
		require.False(t, o.goBack(), "going back needs no repair")
	})
}

func TestARebuiltRevertIsNotBlamedForDifferingFromTheFaultyBuild(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.rollOutTo(1, 2)
		o.reverts++
		o.restart(1, false, false)
		o.awaitComparison(1)
		o.mustPay(true)
		time.Sleep(time.Second)
		o.requireStopped(2)
		for _, id := range []raft.ServerID{2, 3} {
			o.restart(id, false, false)
			o.awaitComparison(id)
			o.mustPay(true)
			o.requireStopped()
		}
		require.True(t, o.check(client.CheckNow).Agrees())
	})
}

func TestGoingBackUnderChangedCommandsEndsWithOneState(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.upgrade(client.UpgradeHold)
		o.rollOutTo(1, 2, 3)
		o.mustPay(false)
		for i, id := range o.IDs() {
			o.restart(id, false, false)
			o.awaitComparison(id)
			o.mustPay(true)
			time.Sleep(time.Second)
			o.requireStopped(o.IDs()[i+1:]...)
		}
		require.True(t, o.check(client.CheckNow).Agrees())
	})
}

func TestGoingBackWhileChangedCommandsArriveKeepsEveryAnswer(t *testing.T) {
	for seed := range uint64(*ledgerRollouts / 2) {
		bubble.Test(t, func(t *testing.T) {
			o := startLedger(t, rand.New(rand.NewPCG(seed, 9)), 3, faultyLedgers[0])
			var latest booked
			pay := func() {
				var err error
				latest, err = o.pay(true)
				require.NoError(t, err, "seed %d", seed)
				time.Sleep(time.Duration(o.random.IntN(3)) * checkTime / 2)
			}
			o.upgrade(client.UpgradeHold)
			o.rollOutTo(1, 2, 3)
			time.Sleep(checkTime)
			ids := o.shuffled()
			for _, id := range ids[:2] {
				pay()
				o.stop(id, o.oneIn(3))
				pay()
				o.start(id, false)
				time.Sleep(checkTime)
				require.True(t, o.isStopped(id), "seed %d", seed)
				if o.oneIn(2) { // That is too early, but must do no harm.
					o.check(client.CheckNow)
					_, err := o.Client().ReplaceState(o.limited(), id, false)
					require.NoError(t, err, "seed %d", seed)
					o.Isolate(id)
					pay()
					o.Heal()
				}
				pay()
			}
			if o.oneIn(2) {
				o.restart(ids[2], true, true)
				time.Sleep(checkTime)
			}
			o.restart(ids[2], false, false)
			time.Sleep(checkTime)
			for _, id := range ids[:2] {
				_, err := o.Client().ReplaceState(o.limited(), id, true)
				require.NoError(t, err, "seed %d", seed)
			}
			require.True(t, o.check(client.CheckNow).Agrees(), "seed %d", seed)
			for _, id := range ids {
				got, err := o.read(id)
				require.NoError(t, err, "seed %d", seed)
				require.Equal(t, latest, got, "seed %d", seed)
			}
		})
	}
}

func TestALeaderAcknowledgesNoDiscardedWriteThatTheTrustedBuildRefuses(t *testing.T) {
	empty := &ledgerWithField{Booked: booked{}, Fees: booked{}, Moved: booked{}}
	m := oarlock.NewModel(empty, func(l *ledgerWithField, _ oarlock.Entry, b booking) (booked, error) {
		l.Moved[b.ID] = b.Amount // The field is not active, so the states stay equal.
		return booked{}, nil
	})
	next := ledgerReleaseOf("a new use of a command", m, func(l *ledgerWithField) booked { return l.Booked })
	withLedger(t, 3, next, func(t *testing.T, o *ledgerRollout) {
		o.rollOutTo(1)
		o.transferTo(1)
		_, err := ledgerCalls.Propose(o.limited(), o.Client(), booking{ID: 1})
		require.ErrorContains(t, err, errNoAmount.Error())
		o.requireStopped(1)
	})
}

// A purse is a machine without a layer. It has a hash and versions.
type purse struct{ cents, fee, version uint64 }

func (p *purse) Apply(statemachine.Entry) []byte {
	p.cents += 100 - p.fee
	return nil
}

func (p *purse) Query([]byte) ([]byte, error) { return fmt.Append(nil, p.cents), nil }

func (p *purse) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(fmt.Append(nil, p.cents)), nil
}

func (p *purse) Restore(from io.Reader) error {
	_, err := fmt.Fscan(from, &p.cents)
	return err
}

func (p *purse) StateHash() uint64                      { return p.cents }
func (p *purse) Build() uint64                          { return p.version }
func (p *purse) Versions() (lowest, highest uint64)     { return 1, p.version }
func (*purse) SetVersion(uint64)                        {}
func (*purse) Migrate(uint64, statemachine.Entry) error { return nil }

func TestAKnownDifferenceOfARawMachineKeepsTheWayBackOpen(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := newRollout(t, rand.New(rand.NewPCG(1, 1)))
		o.Cluster = servertest.Start(t, servertest.Options{Machine: func(id raft.ServerID) statemachine.StateMachine {
			if o.isNew[id] {
				return &purse{fee: 5, version: 2}
			}
			return &purse{fee: 1, version: 1}
		}})
		_, err := o.Propose(o.limited(), []byte("deposit"))
		require.NoError(t, err)
		for _, isNew := range []bool{true, false} {
			time.Sleep(checkTime)
			for _, id := range o.IDs() {
				o.stop(id, false)
			}
			for _, id := range o.IDs() {
				o.start(id, isNew)
			}
			time.Sleep(checkTime)
			require.Equal(t, isNew, strings.Contains(o.problems(), "start the previous program"), o.problems())
			require.Equal(t, uint64(1), o.upgrade(client.UpgradeShow).Version)
		}
		cents, err := o.Query(o.limited(), nil)
		require.NoError(t, err)
		require.Equal(t, "99", string(cents))
	})
}

func TestAnIdleGroupWritesNothing(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		requireSilence := func(when string) {
			time.Sleep(checkTime)
			before := o.statusOf(3).Commit
			time.Sleep(3 * checkTime)
			require.Equal(t, before, o.statusOf(3).Commit, "an idle group writes %s", when)
		}
		o.mustPay(true)
		requireSilence("with one build")
		o.rollOutTo(1)
		o.mustPay(false)
		requireSilence("with two builds")
		o.restart(2, true, true)
		requireSilence("beside a stopped replica")
		o.restart(3, true, true)
		requireSilence("while its activation is blocked")
	})
}

func TestAnIdleGroupActivatesACorrectReleaseOnceAllMembersAreCompared(t *testing.T) {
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

func TestAServerThatDivergesStopsNoOtherWithItsBuild(t *testing.T) {
	damaged := editedLedger("the same build on a faulty machine", func(l *ledger[stamp], b booking) { l.Fees[b.ID]++ })
	withLedger(t, 5, correctLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.stop(5, false)
		running := []raft.ServerID{1, 2, 3, 4}
		for _, id := range running {
			if id == 4 { // It has the newest snapshot.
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
