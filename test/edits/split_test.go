package edits

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// startSplitting starts servers whose command stores a value that depends on the server.
func startSplitting(t *testing.T, servers int, valueOf func(raft.ServerID) int, keepsLevel bool) *ledgerRollout {
	o := newRollout(t, rand.New(rand.NewPCG(1, 1)))
	o.Cluster = servertest.Start(t, servertest.Options{
		Servers:   servers,
		Configure: func(_ raft.ServerID, all *server.Options) { all.Group.InternalKeepsLevel = keepsLevel },
		Machine: func(id raft.ServerID) statemachine.StateMachine {
			m := oarlock.NewModel(newLedger[stamp](), func(l *ledger[stamp], e oarlock.Entry, b booking) (booked, error) {
				if b.HasFee {
					l.Fees[b.ID] = valueOf(id)
				}
				return bookFirst(l, e, b)
			})
			return ledgerReleaseOf("", m, func(l *ledger[stamp]) booked { return l.Booked }).new()
		},
	})
	time.Sleep(checkTime)
	return o
}

func TestAGroupWithoutAMajorityForOneStateRejectsCommandsUntilOneIsChosen(t *testing.T) {
	for _, servers := range []int{2, 3} {
		bubble.Test(t, func(t *testing.T) {
			o := startSplitting(t, servers, func(id raft.ServerID) int { return int(id) }, false)
			o.mustPay(true)
			time.Sleep(checkTime)
			for _, id := range o.IDs() {
				_, err := o.pay(false)
				require.ErrorIs(t, err, client.ErrRejected)
				require.ErrorContains(t, err, "oarlock state replace ID --force")
				o.restart(id, true, false)
			}
			if servers == 3 { // The two others are a majority, but their check cannot show that the split has ended.
				for _, id := range o.IDs() {
					o.stop(id, false)
					time.Sleep(checkTime)
					o.check(client.CheckNow)
					_, err := o.pay(false)
					require.ErrorIs(t, err, client.ErrRejected, "a check without server %d has ended the split", id)
					o.start(id, false)
				}
				time.Sleep(checkTime)
			}
			o.check(client.CheckDismiss)
			_, err := o.pay(false)
			require.ErrorIs(t, err, client.ErrRejected)
			o.requireAllServe()

			require.NoError(t, o.Client().TransferLeadership(o.limited(), 1))
			_, err = o.Client().ReplaceState(o.limited(), 2, true)
			require.NoError(t, err)
			o.check(client.CheckNow)
			o.mustPay(false)
			require.NotContains(t, o.problems(), "rejects commands")
		})
	}
}

func TestCommandsContinueIfASplitIsNotProven(t *testing.T) {
	own, one := func(id raft.ServerID) int { return int(id) }, func(id raft.ServerID) int { return int(id) / 3 }
	for name, start := range map[string]func(*testing.T) *ledgerRollout{
		"a majority agrees": func(t *testing.T) *ledgerRollout { return startSplitting(t, 3, one, false) },
		"a voter is down": func(t *testing.T) *ledgerRollout {
			o := startSplitting(t, 3, own, false)
			o.stop(3, false)
			return o
		},
		"the level is lower": func(t *testing.T) *ledgerRollout {
			o := startSplitting(t, 3, own, true)
			o.upgrade(client.UpgradeLevel2)
			return o
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				o := start(t)
				o.mustPay(true)
				time.Sleep(checkTime)
				require.NotEmpty(t, o.check(client.CheckNow).Differences)
				o.mustPay(false)
			})
		})
	}
}

func TestTheFirstCallOfACommandWithARandomResultFails(t *testing.T) {
	type orders struct{ Items map[uint64]string }
	m := oarlock.ModelOf(&orders{Items: map[uint64]string{}})
	place := oarlock.NewCommand(m, "place", func(o *orders, _ oarlock.Entry, item string) (uint64, error) {
		number := rand.Uint64()
		o.Items[number] = item
		return number, nil
	})
	for _, isOneDown := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			o := startLedgerFrom(t, rand.New(rand.NewPCG(1, 1)), 3, ledgerRelease{"random", m.New}, ledgerRelease{})
			o.transferTo(1)
			if isOneDown {
				o.stop(3, true)
			}
			_, err := place.Propose(o.limited(), o.Client(), "bolt")
			require.ErrorIs(t, err, client.ErrUnknown)
			require.ErrorContains(t, err, "the command `place` was executed")
			require.False(t, oarlock.NotApplied(err))
		})
	}
}

func TestAMemberThatIsDownDelaysNoFirstCall(t *testing.T) {
	withLedger(t, 3, firstLedger, func(t *testing.T, o *ledgerRollout) {
		o.transferTo(1)
		o.stop(3, true)
		began := time.Now()
		for range 10 {
			o.mustPay(false)
		}
		require.Less(t, time.Since(began), atOnce)
	})
}
