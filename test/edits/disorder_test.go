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
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A disorderlyRollout follows no script: restarts, rebuilds, snapshots, elections, partitions and payments come in any order, and at
// any distance in time. So it cannot tell whether a faulty release leaves evidence, but only what must follow from evidence.
type disorderlyRollout struct {
	*ledgerRollout
	began       time.Time
	hasFees     bool // the payments have begun to reach the edited code
	hasSeenStop bool
	rebuilds    bool          // a switch may bring another build of its program
	down        raft.ServerID // a server that stays down during other steps, or zero
	spared      raft.ServerID // a server that keeps the first build, and stays in reach, or zero
	sealed      booked        // what a seal has recorded for a payment; zero if that is no booking

	calls   sync.WaitGroup
	mu      sync.Mutex
	answers map[int]paymentAnswer // since the cluster was last at rest
}

type paymentAnswer struct {
	ledger booked
	err    error
}

func startDisorder(t *testing.T, random *rand.Rand, next ledgerRelease) *disorderlyRollout {
	o, servers := &disorderlyRollout{began: time.Now(), rebuilds: random.IntN(2) == 0, sealed: booked{}}, []int{3, 3, 5}[random.IntN(3)]
	var witnesses []raft.ServerID
	if random.IntN(4) == 0 {
		witnesses = append(witnesses, raft.ServerID(servers))
	}
	t.Logf("%d servers, with the witnesses %v", servers, witnesses)
	o.ledgerRollout = startLedgerFrom(t, random, servers, firstLedger, next, witnesses...)
	if servers == 3 && len(witnesses) == 0 && o.oneIn(3) {
		o.useShard()
	}
	o.mustPay(false)
	if o.oneIn(2) {
		o.upgrade(client.UpgradeHold)
	}
	if o.oneIn(3) {
		o.hashTime = 30 * time.Millisecond
	}
	return o
}

// useShard sends the payments to a shard. The default group is held, because it would find nothing against a release.
func (o *disorderlyRollout) useShard() {
	o.upgrade(client.UpgradeHold)
	set, err := o.Client().CreateShards(o.limited(), "ledgers", client.ShardOptions{Kind: "ledger", Count: 1})
	require.NoError(o.t, err)
	o.shard = set.For("")
	o.group = o.shard.ChosenGroup()
	o.logf("the payments go to group %d", o.group)
	time.Sleep(checkTime)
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
	if id == o.down {
		o.down = 0
	} else {
		o.stop(id, o.oneIn(2))
	}
	if o.oneIn(2) {
		o.payMeanwhile()
		o.pause()
	}
	o.start(id, isNew)
}

// disturb does something that changes no server's program.
func (o *disorderlyRollout) disturb() {
	id := slices.DeleteFunc(o.shuffled(), func(id raft.ServerID) bool { return id == o.down })[0]
	kind := o.random.IntN(11)
	if takesAway := kind == 0 || kind == 3 || kind == 4 || kind == 6; takesAway && id == o.spared {
		return
	}
	switch kind {
	case 0:
		o.restartSlowly(id, o.isNew[id])
	case 1:
		o.logf("snapshot of server %d: %v", id, o.Server(id).TakeSnapshot(o.limited(), o.group))
	case 2:
		o.logf("transfer to server %d: %v", id, o.Client().TransferLeadership(o.limited(), id))
	case 3, 4: // This partition lasts into the next steps.
		o.logf("only server %d is isolated", id)
		o.Heal()
		o.Isolate(id)
	case 5:
		o.hasFees = true
	case 6:
		o.bringBack()
		o.stop(id, o.oneIn(2))
		o.down = id
	case 7:
		o.learnSeal()
	default:
		o.payMeanwhile()
	}
}

func (o *disorderlyRollout) bringBack() {
	if o.down != 0 {
		o.start(o.down, o.isNew[o.down])
		o.down = 0
	}
}

// answered returns the payments that have succeeded so far.
func (o *disorderlyRollout) answered() []int {
	o.mu.Lock()
	defer o.mu.Unlock()
	ids := slices.Clone(o.acknowledged)
	for id, answer := range o.answers {
		if answer.err == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// learnSeal asks for a check. If all members pass it, its seal covers the earlier answers.
func (o *disorderlyRollout) learnSeal() {
	ids := o.answered()
	result, err := o.Client().Check(o.limited(), client.CheckNow)
	if err != nil || !result.Agrees() || o.down != 0 || slices.ContainsFunc(o.IDs(), o.isInDoubt) {
		return
	}
	if got, err := readLedger.Ask(o.limited(), o.Client(), true); err == nil {
		o.requireSealed(got, ids, "after a check")
	}
}

// isInDoubt is also true for a server that a seal has stopped.
func (o *disorderlyRollout) isInDoubt(id raft.ServerID) bool {
	return o.statusOf(id).Checks.ReplayDiffers != ""
}

// requireSealed compares a sealed ledger with the earlier ones, and records its payments.
func (o *disorderlyRollout) requireSealed(got booked, ids []int, who any) {
	o.t.Helper()
	for id, amount := range o.sealed {
		require.Equal(o.t, amount, got[id], "%v: the sealed payment %d is undone", who, id)
	}
	for _, id := range ids {
		o.sealed[id] = got[id]
		if b := o.sent[id]; !b.HasFee {
			require.Equal(o.t, b.Amount, got[id], "%v: the payment %d is lost", who, id)
		}
	}
}

// requireSealsKept must hold at rest after any events, as long as no operator has chosen a state.
func (o *disorderlyRollout) requireSealsKept() {
	o.check(client.CheckNow)
	for _, id := range o.IDs() {
		got, err := o.read(id)
		if err != nil {
			require.ErrorIs(o.t, err, server.ErrQuarantined, "server %d", id)
		} else if !o.isInDoubt(id) {
			o.requireSealed(got, o.acknowledged, id)
		}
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
			if o.rebuilds && o.oneIn(2) {
				o.logf("both programs are built again")
				o.edits++
				o.reverts++
			}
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
		if o.oneIn(5) {
			o.bringBack()
		}
	}
	o.Heal()
	o.bringBack()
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
	ids, unchanged := o.shuffled(), o.random.IntN(2)*o.random.IntN(len(o.IDs()))
	switched := ids[unchanged:]
	if unchanged > 0 && o.oneIn(2) {
		o.spared = ids[0]
		o.logf("server %d is spared", o.spared)
	}
	o.acknowledge(o.run(switchAll(switched, true)))
	o.requireSealsKept()
	if !slices.ContainsFunc(ids, o.isStopped) && !slices.ContainsFunc(ids, o.isInDoubt) {
		require.True(o.t, o.check(client.CheckNow).Agrees(), "the evidence has stopped no server: %s", o.problems())
	} else {
		o.upgrade(client.UpgradeRelease)
		time.Sleep(checkTime)
		require.False(o.t, o.isActivated())
	}
	if o.isActivated() {
		return "no evidence"
	}
	isRejected := !slices.ContainsFunc(ids, func(id raft.ServerID) bool { return o.isStopped(id) != o.isNew[id] })
	o.upgrade(client.UpgradeHold)
	o.random.Shuffle(len(switched), func(i, j int) { switched[i], switched[j] = switched[j], switched[i] })
	if o.spared == 0 && !isRejected {
		return o.goBackAfterAnAbsence(switched)
	}
	o.runWithRightAnswers(switchAll(switched, false))
	o.requireSealsKept()
	require.False(o.t, o.finishGoingBack(), "going back needs no repair")
	return "went back"
}

// goBackAfterAnAbsence goes back from a build that may have got the trust. Its changed commands are then the new behaviour.
func (o *disorderlyRollout) goBackAfterAnAbsence(switched []raft.ServerID) (outcome string) {
	o.acknowledge(o.run(switchAll(switched, false)))
	o.requireSealsKept()
	outcome = "went back after an absence"
	if !slices.ContainsFunc(o.IDs(), func(id raft.ServerID) bool { return !o.isStopped(id) }) {
		clear(o.sealed)
		outcome = "chose a state"
	} else if slices.ContainsFunc(o.IDs(), o.isStopped) {
		outcome = "replaced a state"
	}
	repair(o.t, o.Client(), o.IDs(), o.isStopped)
	_, err := o.pay(true)
	require.NoError(o.t, err)
	o.requireSealsKept()
	require.True(o.t, o.check(client.CheckNow).Agrees(), o.problems())
	require.False(o.t, slices.ContainsFunc(o.IDs(), o.isStopped), o.problems())
	return outcome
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
	for i := range *ledgerRollouts * 3 / 4 { // Each costs more than a scripted one.
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				outcomes[run(startDisorder(t, rand.New(rand.NewPCG(seed, uint64(i))), releases[i%len(releases)]))]++
			})
		})
	}
	t.Log(outcomes)
}

func TestAFaultyReleaseUndoesNoSealedCommandInAnyOrderOfEvents(t *testing.T) {
	slowtest.Mark(t)
	runDisorder(t, testcluster.Seed(t), faultyLedgers, (*disorderlyRollout).runFaulty)
}

func TestACorrectReleaseNoticesNothingInAnyOrderOfEvents(t *testing.T) {
	slowtest.Mark(t)
	runDisorder(t, testcluster.Seed(t), correctLedgers, (*disorderlyRollout).runCorrect)
}
