package edits

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A disorderlyRollout follows no script: restarts, snapshots, elections, partitions and payments come in any order, and at any
// distance in time. So it cannot tell whether a faulty release leaves evidence, but only what must follow from evidence.
type disorderlyRollout struct {
	*ledgerRollout
	began       time.Time
	hasFees     bool // the payments have begun to reach the edited code
	hasSeenStop bool

	calls   sync.WaitGroup
	mu      sync.Mutex
	answers map[int]paymentAnswer // since the cluster was last at rest
}

type paymentAnswer struct {
	ledger booked
	err    error
}

func startDisorder(t *testing.T, random *rand.Rand, next ledgerRelease) *disorderlyRollout {
	o, servers := &disorderlyRollout{began: time.Now()}, []int{3, 3, 5}[random.IntN(3)]
	var witnesses []raft.ServerID
	if random.IntN(4) == 0 {
		witnesses = append(witnesses, raft.ServerID(servers))
	}
	t.Logf("%d servers, with the witnesses %v", servers, witnesses)
	o.ledgerRollout = startLedgerFrom(t, random, servers, firstLedger, next, witnesses...)
	o.mustPay(false)
	time.Sleep(time.Second) // The servers record their build.
	if o.oneIn(2) {
		o.upgrade(client.UpgradeHold)
	}
	if o.oneIn(3) {
		o.hashTime = 30 * time.Millisecond
	}
	return o
}

func (o *disorderlyRollout) logf(format string, args ...any) {
	o.t.Helper()
	o.t.Logf("%v: %s", time.Since(o.began).Truncate(time.Millisecond), fmt.Sprintf(format, args...))
}

// pause waits for no time, or for a part of a round trip, of an election or of the time between two state checks.
func (o *disorderlyRollout) pause() {
	scales := []time.Duration{1, 30 * time.Millisecond, time.Second, checkTime}
	time.Sleep(time.Duration(o.random.Int64N(int64(scales[o.random.IntN(len(scales))]))))
	o.logf("a pause ends")
	o.lookForStop()
}

func (o *disorderlyRollout) lookForStop() {
	for _, id := range o.IDs() {
		if !o.hasSeenStop && o.Server(id) != nil && o.isStopped(id) {
			o.logf("server %d has stopped: %q", id, o.Server(id).Status().Troubles)
			o.hasSeenStop = true
		}
	}
}

// payMeanwhile sends a payment, and does not wait for its answer.
func (o *disorderlyRollout) payMeanwhile() {
	b := booking{ID: len(o.sent) + 1, Amount: 10 + o.random.IntN(90), HasFee: o.hasFees && o.oneIn(2)}
	o.sent[b.ID] = b
	o.calls.Go(func() {
		ctx, cancel := context.WithTimeout(o.t.Context(), 3*checkTime)
		defer cancel()
		got, err := ledgerCalls.Propose(ctx, o.Client(), b)
		o.logf("%+v: %v", b, err)
		o.mu.Lock()
		defer o.mu.Unlock()
		o.answers[b.ID] = paymentAnswer{got, err}
	})
}

func (o *disorderlyRollout) restartSlowly(id raft.ServerID, isNew bool) {
	o.stop(id, o.oneIn(2))
	if o.oneIn(2) {
		o.payMeanwhile()
		o.pause()
	}
	o.start(id, isNew)
}

// disturb does something that changes no server's program.
func (o *disorderlyRollout) disturb() {
	switch id := o.shuffled()[0]; o.random.IntN(9) {
	case 0:
		o.restartSlowly(id, o.isNew[id])
	case 1:
		o.logf("snapshot of server %d: %v", id, o.Server(id).TakeSnapshot(o.limited(), raft.DefaultGroup))
	case 2:
		o.logf("transfer to server %d: %v", id, o.Client().TransferLeadership(o.limited(), id))
	case 3, 4: // This partition lasts into the next steps.
		o.logf("only server %d is isolated", id)
		o.Heal()
		o.Isolate(id)
	case 5:
		o.hasFees = true
	default:
		o.payMeanwhile()
	}
}

// A switchTo gives a server one of the two programs.
type switchTo struct {
	id    raft.ServerID
	isNew bool
}

func switchAll(ids []raft.ServerID, isNew bool) (switches []switchTo) {
	for _, id := range ids {
		switches = append(switches, switchTo{id, isNew})
	}
	return switches
}

// run makes the switches among other events. It returns the answers to the payments, once the cluster has come to rest.
func (o *disorderlyRollout) run(switches []switchTo) map[int]paymentAnswer {
	o.answers = map[int]paymentAnswer{}
	faults := memnet.Faults{DelayMax: time.Duration(o.random.IntN(3)) * 10 * time.Millisecond}
	if o.oneIn(3) {
		faults.Loss, faults.Duplicate, faults.Reorder = 0.05, 0.02, 0.02
	}
	require.NoError(o.t, o.Network().SetFaults(faults))
	for len(switches) > 0 || !o.oneIn(3) {
		if len(switches) > 0 && o.oneIn(3) {
			o.restartSlowly(switches[0].id, switches[0].isNew)
			switches = switches[1:]
		} else {
			o.disturb()
		}
		o.pause()
		if o.oneIn(3) {
			o.logf("no server is isolated")
			o.Heal()
		}
	}
	o.Heal()
	require.NoError(o.t, o.Network().SetFaults(memnet.Faults{}))
	o.calls.Wait()
	time.Sleep(2 * checkTime)
	if len(o.witnesses) > 0 { // If all full voters have stopped, it may lead for so long (design/members.md#witnesses).
		time.Sleep(30 * time.Second)
	}
	o.lookForStop()
	return o.answers
}

// acknowledge adds the payments that have succeeded to the oracle.
func (o *disorderlyRollout) acknowledge(answers map[int]paymentAnswer) {
	for id, answer := range answers {
		if answer.err == nil {
			o.acknowledged = append(o.acknowledged, id)
		}
	}
}

// runWithRightAnswers lets a payment fail only by its timeout, because the disturbances may leave no majority.
func (o *disorderlyRollout) runWithRightAnswers(switches []switchTo) {
	answers := o.run(switches)
	for id, answer := range answers {
		if answer.err != nil {
			require.ErrorIs(o.t, answer.err, context.DeadlineExceeded)
			continue
		}
		require.Contains(o.t, answer.ledger, id)
		o.requireRight(answer.ledger, fmt.Sprint("the answer to payment ", id))
	}
	o.acknowledge(answers)
}

func (o *disorderlyRollout) runFaulty() (outcome string) {
	o.hasFees = o.oneIn(3)
	unchanged := o.random.IntN(2) * o.random.IntN(len(o.IDs()))
	switched := o.shuffled()[unchanged:]
	o.acknowledge(o.run(switchAll(switched, true)))
	if !o.hasSeenStop && unchanged == 0 {
		require.True(o.t, o.check(client.CheckNow).Agrees(), "the evidence has stopped no server: %s", o.problems())
		return "no evidence"
	}
	for _, id := range o.IDs() {
		isServing := o.serves(id)
		require.True(o.t, isServing || o.isNew[id], "server %d has stopped with the previous program", id)
		require.Equal(o.t, o.hasSeenStop && o.isNew[id], !isServing, "server %d: %s", id, o.problems())
	}
	o.upgrade(client.UpgradeRelease)
	time.Sleep(checkTime)
	require.False(o.t, o.isActivated())
	if !o.hasSeenStop {
		return "no fee"
	}
	o.random.Shuffle(len(switched), func(i, j int) { switched[i], switched[j] = switched[j], switched[i] })
	o.runWithRightAnswers(switchAll(switched, false))
	if o.finishGoingBack() {
		return "replaced a state"
	}
	return "went back"
}

func (o *disorderlyRollout) runCorrect() (outcome string) {
	o.hasFees = true
	ids := o.shuffled()
	switches := switchAll(ids, true)
	for range o.random.IntN(3) { // Before the last server has the release, no activation ends the way back.
		k := o.random.IntN(len(switches) - 1)
		switches = slices.Insert(switches, k+1, switchTo{switches[k].id, !switches[k].isNew}, switches[k])
	}
	o.runWithRightAnswers(switches)
	require.False(o.t, o.hasSeenStop)
	o.requireAllServe()
	require.Empty(o.t, o.problems())
	o.upgrade(client.UpgradeRelease)
	require.True(o.t, o.isActivated(), "a correct release waits: %v", o.upgrade(client.UpgradeShow).Blockers)
	return "activated"
}

func runDisorder(t *testing.T, seed uint64, releases []ledgerRelease, run func(*disorderlyRollout) string) {
	outcomes := map[string]int{}
	for i := range *ledgerRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				outcomes[run(startDisorder(t, rand.New(rand.NewPCG(seed, uint64(i))), releases[i%len(releases)]))]++
			})
		})
	}
	t.Log(outcomes)
}

func TestEvidenceEndsAFaultyReleaseInAnyOrderOfEvents(t *testing.T) {
	slowtest.Mark(t)
	runDisorder(t, testcluster.Seed(t), faultyLedgers, (*disorderlyRollout).runFaulty)
}

func TestACorrectReleaseNoticesNothingInAnyOrderOfEvents(t *testing.T) {
	slowtest.Mark(t)
	runDisorder(t, testcluster.Seed(t), correctLedgers, (*disorderlyRollout).runCorrect)
}
