package edits

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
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
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

var ledgerRollouts = flag.Int("edits.releases", 20, "number of rollouts of a faulty release, and of a correct one")

// A ledgerRollout takes a ledger to another release and back. Its oracle is the set of acknowledged payments.
type ledgerRollout struct {
	*servertest.Cluster
	t      *testing.T
	random *rand.Rand
	next   ledgerRelease
	isNew  map[raft.ServerID]bool // the server runs next
	newest raft.ServerID          // the last server that has got next

	edits, reverts int // how often next and the first release were built again; each is another build

	group raft.GroupID   // the group that gets the payments
	shard *client.Client // its client, or nil for the default group

	hashTime  time.Duration // of the programs that start from now on
	witnesses []raft.ServerID

	sent         map[int]booking
	acknowledged []int
}

func newRollout(t *testing.T, random *rand.Rand) *ledgerRollout {
	return &ledgerRollout{t: t, random: random, group: raft.DefaultGroup, isNew: map[raft.ServerID]bool{}, sent: map[int]booking{}}
}

func startLedger(t *testing.T, random *rand.Rand, servers int, next ledgerRelease) *ledgerRollout {
	return startLedgerFrom(t, random, servers, firstLedger, next)
}

func startLedgerFrom(t *testing.T, random *rand.Rand, servers int, first, next ledgerRelease, witnesses ...raft.ServerID) *ledgerRollout {
	t.Log("the release:", next.name)
	o := newRollout(t, random)
	o.next, o.witnesses = next, witnesses
	programOf := func(id raft.ServerID) func() statemachine.StateMachine {
		release, number, hashTime := first, 1+2*o.reverts, o.hashTime
		if o.isNew[id] {
			release, number = o.next, 2+2*o.edits
		}
		return func() statemachine.StateMachine { return buildOf(release.new(), number, hashTime) }
	}
	o.Cluster = servertest.Start(t, servertest.Options{
		Servers: servers, Seed: random.Uint64(),
		Configure: func(id raft.ServerID, all *server.Options) { all.Witness = slices.Contains(witnesses, id) },
		Machine:   func(id raft.ServerID) statemachine.StateMachine { return programOf(id)() },
		Kinds: func(id raft.ServerID) map[string]statemachine.Kind {
			program := programOf(id)
			return map[string]statemachine.Kind{"ledger": {New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return program(), nil }}}
		},
	})
	time.Sleep(checkTime) // A restart during the bootstrap would leave the group without a schema.
	return o
}

func withLedger(t *testing.T, servers int, next ledgerRelease, test func(*testing.T, *ledgerRollout)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) { test(t, startLedger(t, rand.New(rand.NewPCG(1, 1)), servers, next)) })
}

// Client returns the client of the group that gets the payments.
func (o *ledgerRollout) Client() *client.Client { return cmp.Or(o.shard, o.Cluster.Client()) }

// statusOf returns the status of that group, which is zero until the server has opened it.
func (o *ledgerRollout) statusOf(id raft.ServerID) (st server.GroupStatus) {
	groups := o.Server(id).Status().Groups
	if k := slices.IndexFunc(groups, func(g server.GroupStatus) bool { return g.Group == o.group }); k >= 0 {
		st = groups[k]
	}
	return st
}

// IDs returns the servers that run the ledger.
func (o *ledgerRollout) IDs() []raft.ServerID {
	return slices.DeleteFunc(o.Cluster.IDs(), func(id raft.ServerID) bool { return slices.Contains(o.witnesses, id) })
}

func (o *ledgerRollout) oneIn(n int) bool { return o.random.IntN(n) == 0 }

func (o *ledgerRollout) shuffled() []raft.ServerID {
	ids := o.IDs()
	o.random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids
}

func (o *ledgerRollout) limited() context.Context {
	ctx, cancel := context.WithTimeout(o.t.Context(), checkTime)
	o.t.Cleanup(cancel)
	return ctx
}

// pay sends a payment, and returns its result.
func (o *ledgerRollout) pay(hasFee bool) (booked, error) {
	b := booking{ID: len(o.sent) + 1, Amount: 10 + o.random.IntN(90), HasFee: hasFee}
	o.sent[b.ID] = b
	got, err := ledgerCalls.Propose(o.limited(), o.Client(), b)
	o.t.Logf("%+v: %v", b, err)
	if err == nil {
		o.acknowledged = append(o.acknowledged, b.ID)
	}
	return got, err
}

func (o *ledgerRollout) mustPay(hasFee bool) {
	got, err := o.pay(hasFee)
	require.NoError(o.t, err)
	o.requireRight(got, "a payment")
}

// requireRight compares an answer with the oracle. A payment that has failed may have been executed.
func (o *ledgerRollout) requireRight(got booked, who any) {
	o.t.Helper()
	for id, amount := range got {
		require.Equal(o.t, o.sent[id].net(), amount, "%v: the payment %d", who, id)
	}
	for _, id := range o.acknowledged {
		require.Contains(o.t, got, id, "%v: a payment is missing", who)
	}
}

// linearizable reads the state of one server, and waits for a leader as a node does.
type linearizable struct {
	server *server.Server
	group  raft.GroupID
}

func (l linearizable) Query(ctx context.Context, query []byte, _ ...oarlock.Consistency) ([]byte, error) {
	for ; ; time.Sleep(10 * time.Millisecond) {
		answer, err := l.server.Query(ctx, l.group, query)
		if err == nil || errors.Is(err, server.ErrQuarantined) || ctx.Err() != nil {
			return answer, err
		}
	}
}

func (o *ledgerRollout) read(id raft.ServerID) (booked, error) {
	return readLedger.Ask(o.limited(), linearizable{o.Server(id), o.group}, true)
}

// serves reports whether a server answers a read. It requires the right answer, or a refusal that names the way back.
func (o *ledgerRollout) serves(id raft.ServerID) bool {
	o.t.Helper()
	got, err := o.read(id)
	if err != nil {
		require.ErrorIs(o.t, err, server.ErrQuarantined, "server %d", id)
		require.Regexp(o.t, "start the previous program", err.Error())
		_, err = readLedger.Ask(o.limited(), replicaOf{o.Server(id)}, true)
		require.ErrorIs(o.t, err, server.ErrQuarantined, "a stale read of server %d", id)
		return false
	}
	o.requireRight(got, id)
	return true
}

func (o *ledgerRollout) stop(id raft.ServerID, crashes bool) {
	o.t.Logf("server %d stops; by a crash: %v", id, crashes)
	if crashes {
		require.NoError(o.t, o.Crash(id))
	} else {
		require.NoError(o.t, o.Stop(id))
	}
}

func (o *ledgerRollout) start(id raft.ServerID, isNew bool) {
	o.t.Logf("server %d starts; with the new program: %v", id, isNew)
	if isNew && !o.isNew[id] {
		o.newest = id
	}
	o.isNew[id] = isNew
	require.NoError(o.t, o.Start(id))
}

func (o *ledgerRollout) restart(id raft.ServerID, crashes, isNew bool) {
	o.stop(id, crashes)
	o.start(id, isNew)
}

func (o *ledgerRollout) upgrade(action client.UpgradeAction) client.UpgradeStatus {
	status, err := o.Client().Upgrade(o.limited(), action)
	require.NoError(o.t, err)
	return status
}

func (o *ledgerRollout) isActivated() bool {
	status := o.upgrade(client.UpgradeShow)
	return status.Version > 1 || status.SchemaItems > len(firstLedger.new().(layer).Schema())
}

func (o *ledgerRollout) check(action client.CheckAction) client.CheckResult {
	result, err := o.Client().Check(o.limited(), action)
	require.NoError(o.t, err)
	return result
}

func (o *ledgerRollout) isStopped(id raft.ServerID) bool {
	return o.statusOf(id).Checks.Quarantined
}

func (o *ledgerRollout) problems() string {
	var all []string
	for _, id := range o.IDs() {
		all = append(all, o.Server(id).Status().Troubles...)
	}
	return strings.Join(all, "\n")
}

// exposeAtOnce gives all servers the faulty release, after a crash that leaves a hashed payment to replay.
func (o *ledgerRollout) exposeAtOnce() {
	o.mustPay(true)
	time.Sleep(checkTime)
	for _, id := range o.IDs() {
		o.stop(id, true)
	}
	for _, id := range o.IDs() {
		o.start(id, true)
	}
	_, err := o.pay(false)
	require.ErrorContains(o.t, err, "start the previous program")
	for _, id := range o.IDs() {
		require.False(o.t, o.serves(id))
	}
}

// exposeInRollout gives one server after another the faulty release, whatever they report. Before the last restart, a payment
// with a fee reaches the new program: in a replay, while a server is down, or later.
func (o *ledgerRollout) exposeInRollout() {
	ids := o.shuffled()
	for i, id := range ids {
		if i == 0 && o.oneIn(2) {
			o.mustPay(true)
			time.Sleep(time.Duration(o.random.IntN(2)) * checkTime)
		}
		o.stop(id, o.oneIn(2))
		if i == 0 && o.oneIn(3) {
			o.mustPay(true)
		}
		o.start(id, true)
		o.serves(id) // It must not give a wrong answer.
		mustExpose := i == len(ids)-2 || o.oneIn(2)
		if !slices.ContainsFunc(ids, o.isStopped) && mustExpose {
			o.mustPay(true)
			o.disturbBeforeCheck(id)
			time.Sleep(checkTime)
			require.True(o.t, o.isStopped(id), "server %d has not noticed its difference", id)
		}
		time.Sleep(time.Second)
		o.requireNoWrongAnswer(slices.ContainsFunc(ids, o.isStopped), i < len(ids)-1)
	}
}

func (o *ledgerRollout) disturbBeforeCheck(id raft.ServerID) {
	switch o.random.IntN(4) {
	case 0:
		o.restart(id, o.oneIn(2), true)
	case 1:
		time.Sleep(100 * time.Millisecond)
		if err := o.Server(id).TakeSnapshot(o.limited(), raft.DefaultGroup); err != nil {
			require.ErrorIs(o.t, err, server.ErrQuarantined)
		}
	}
}

func (o *ledgerRollout) requireNoWrongAnswer(hasEvidence, hasPreviousProgram bool) {
	mayServe := func(id raft.ServerID) bool { return !hasEvidence || !o.isNew[id] }
	switch {
	case hasPreviousProgram:
		o.mustPay(hasEvidence)
		time.Sleep(time.Second) // Its seal follows.
	case o.serves(o.newest): // It has the right state in a snapshot, and has executed no changed command since.
		mayServe = func(id raft.ServerID) bool { return id == o.newest }
		o.mustPay(false)
	default:
		_, err := o.pay(true)
		require.ErrorContains(o.t, err, "start the previous program")
	}
	for _, id := range o.IDs() {
		require.Equal(o.t, mayServe(id), o.serves(id), "server %d", id)
	}
}

// goBack follows the advice of the servers.
func (o *ledgerRollout) goBack() (hasReplaced bool) {
	for _, id := range o.shuffled() {
		o.restart(id, o.oneIn(2), false)
		time.Sleep(time.Duration(o.random.IntN(2)) * checkTime)
	}
	time.Sleep(checkTime)
	return o.finishGoingBack()
}

func (o *ledgerRollout) finishGoingBack() (hasReplaced bool) {
	o.check(client.CheckNow)
	for _, id := range o.IDs() {
		if !o.serves(id) {
			require.Contains(o.t, o.problems(), fmt.Sprintf("`oarlock state replace %d`", id))
			_, err := o.Client().ReplaceState(o.limited(), id, false)
			require.NoError(o.t, err)
			hasReplaced = true
		}
	}
	o.mustPay(true)
	o.requireAllServe()
	require.NotContains(o.t, o.problems(), "this program", "the previous program is blamed")
	return hasReplaced
}

func (o *ledgerRollout) requireAllServe() {
	o.t.Helper()
	for _, id := range o.IDs() {
		require.True(o.t, o.serves(id), "server %d: %s", id, o.problems())
	}
}

func (o *ledgerRollout) runFaulty() (outcome string) {
	o.mustPay(false)
	time.Sleep(time.Second) // The servers record their build.
	isHeld := o.oneIn(2)
	if isHeld {
		o.upgrade(client.UpgradeHold)
	}
	switch {
	case len(o.IDs()) == 1 || o.oneIn(5):
		o.exposeAtOnce()
	case o.oneIn(3):
		o.exposeBeforeLastRestart()
	default:
		o.exposeInRollout()
	}
	require.NotContains(o.t, o.problems(), "state replace")
	if isHeld {
		o.upgrade(client.UpgradeRelease)
	}
	o.restart(o.shuffled()[0], o.oneIn(2), true)
	time.Sleep(checkTime)
	o.requireNoWrongAnswer(true, false)
	require.False(o.t, o.isActivated())
	if o.goBack() {
		return "replaced a state"
	}
	return "went back"
}

// runCorrect rolls a correct release out, and sometimes takes a server back. Every call must succeed.
func (o *ledgerRollout) runCorrect() (outcome string) {
	step := func(id raft.ServerID, isNew bool) {
		o.stop(id, o.oneIn(2))
		if len(o.IDs()) > 1 && o.oneIn(2) {
			o.mustPay(o.oneIn(2))
		}
		o.start(id, isNew)
		o.requireAllServe()
		_, err := ledgerCalls.Propose(o.limited(), o.Client(), booking{})
		require.ErrorContains(o.t, err, "amount")
		o.mustPay(o.oneIn(2))
		time.Sleep(time.Duration(o.random.IntN(2)) * checkTime)
		for _, each := range o.IDs() {
			require.Empty(o.t, o.Server(each).Status().Groups[0].Checks.ReplayDiffers)
		}
		require.Empty(o.t, o.problems())
	}
	o.mustPay(true)
	time.Sleep(time.Second)
	isHeld := o.oneIn(2)
	if isHeld {
		o.upgrade(client.UpgradeHold)
	}
	for i, id := range o.shuffled() {
		step(id, true)
		if mayGoBack := isHeld || i < len(o.IDs())-1; mayGoBack && o.oneIn(2) {
			step(id, false)
			step(id, true)
		}
	}
	if isHeld {
		o.upgrade(client.UpgradeRelease)
	}
	require.True(o.t, o.isActivated(), "a correct release waits: %v", o.upgrade(client.UpgradeShow).Blockers)
	require.True(o.t, o.check(client.CheckNow).Agrees())
	return "activated"
}

func runLedgers(t *testing.T, seed uint64, releases []ledgerRelease, run func(*ledgerRollout) string) {
	outcomes := map[string]int{}
	for i := range *ledgerRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				servers := []int{3, 1, 3}[i%3]
				outcomes[run(startLedger(t, rand.New(rand.NewPCG(seed, uint64(i))), servers, releases[i%len(releases)]))]++
			})
		})
	}
	t.Log(outcomes)
}

func TestAFaultyReleaseGivesNoWrongAnswerAfterItsFirstEvidence(t *testing.T) {
	slowtest.Mark(t)
	runLedgers(t, testcluster.Seed(t), faultyLedgers, (*ledgerRollout).runFaulty)
}

func TestACorrectReleaseNeitherStopsAReplicaNorWaitsForAnOperator(t *testing.T) {
	slowtest.Mark(t)
	runLedgers(t, testcluster.Seed(t), correctLedgers, (*ledgerRollout).runCorrect)
}

func TestOnlyAnOperatorLetsAFaultyReleaseServe(t *testing.T) {
	for name, accept := range map[string]func(*ledgerRollout){
		"dismissal": func(o *ledgerRollout) { require.True(o.t, o.check(client.CheckDismiss).Agrees()) },
		"release":   func(o *ledgerRollout) { require.NoError(o.t, o.Client().ReleaseQuarantine(o.limited(), 2)) },
	} {
		t.Run(name, func(t *testing.T) {
			withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
				o.exposeAtOnce()
				require.False(t, o.check(client.CheckNow).Agrees())
				accept(o)
				o.restart(1, true, true)
				_, err := o.pay(true)
				require.NoError(t, err)
				time.Sleep(checkTime)
				require.Empty(t, o.problems())
				require.True(t, o.isActivated())
			})
		})
	}
}

func TestADismissalCoversNoLaterRelease(t *testing.T) {
	seed := testcluster.Seed(t)
	for _, servers := range []int{1, 3} {
		bubble.Test(t, func(t *testing.T) {
			o, fee := startLedger(t, rand.New(rand.NewPCG(seed, uint64(servers))), servers, firstLedger), 0
			for _, isFaulty := range []bool{true, o.oneIn(2), o.oneIn(2), true} {
				_, err := o.pay(true)
				require.NoError(t, err)
				time.Sleep(checkTime)
				for _, id := range o.IDs() {
					o.stop(id, true)
				}
				if isFaulty {
					fee++
				}
				o.next = editedLedger("a fee", func(l *ledger[stamp], b booking) { l.Booked[b.ID] -= fee })
				o.edits++
				for _, id := range o.IDs() {
					o.start(id, true)
				}
				time.Sleep(checkTime)
				for _, id := range o.IDs() {
					require.Equal(t, isFaulty, o.isStopped(id), "exactly the faulty releases must stop: edit %d on server %d", o.edits, id)
				}
				o.check(client.CheckDismiss)
				time.Sleep(checkTime)
			}
		})
	}
}

func TestGoingBackFromAReleaseThatNeverServedLeavesNoReport(t *testing.T) {
	withLedger(t, 1, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.exposeAtOnce()
		o.goBack()
		require.Empty(t, o.problems())
	})
}

func TestGoingBackAfterTheLastRestartUndoesAChangedCommandOnlyByADismissal(t *testing.T) {
	for _, crashes := range []bool{false, true} {
		withLedger(t, 1, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
			o.mustPay(false)
			o.upgrade(client.UpgradeHold)
			o.restart(1, false, true)
			changed, err := o.pay(true)
			require.NoError(t, err)
			time.Sleep(checkTime)
			o.restart(1, crashes, false)
			if crashes {
				require.False(t, o.serves(1))
				require.Contains(t, o.problems(), "if this server has just gone back")
				o.check(client.CheckDismiss)
				o.requireAllServe()
				return
			}
			got, err := o.read(1)
			require.NoError(t, err)
			require.Equal(t, changed, got)
			require.Empty(t, o.problems())
		})
	}
}

func TestANewProgramServesIfNoPeerAnswers(t *testing.T) {
	withLedger(t, 3, correctLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.mustPay(true)
		time.Sleep(time.Second)
		o.mustPay(true)
		for _, id := range o.IDs() {
			o.stop(id, id != 1)
		}
		o.start(1, true)
		time.Sleep(time.Millisecond)
		_, err := readLedger.Ask(o.limited(), replicaOf{o.Server(1)}, true)
		require.NoError(t, err, "a stale read needs no leader")
		o.start(2, true)
		require.True(t, o.serves(2))
		o.mustPay(true)
	})
}

// awaitComparison waits as `oarlock member wait` does.
func (o *ledgerRollout) awaitComparison(id raft.ServerID) {
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		if st := o.Server(id).Status().Groups[0]; st.Leader != 0 && !st.Checks.ReplayPending {
			return
		}
		require.Less(o.t, time.Since(began), checkTime, "server %d keeps comparing", id)
	}
}

func TestAQuickRolloutWithCleanStopsEndsAtTheServerAfterTheFirstDifference(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.mustPay(false)
		time.Sleep(time.Second)
		o.restart(1, false, true)
		o.awaitComparison(1)
		require.NoError(t, o.Client().TransferLeadership(o.limited(), 3))
		o.mustPay(true)
		require.NoError(t, o.Settle(t.Context()))
		o.restart(2, false, true) // Its snapshot leaves it nothing to replay.
		o.awaitComparison(2)
		require.Contains(t, o.problems(), "start the previous program")
		time.Sleep(time.Second)
		o.requireNoWrongAnswer(true, true)
		o.goBack()
	})
}

// exposeBeforeLastRestart lets the changed command arrive just before the last server with the previous program stops cleanly.
func (o *ledgerRollout) exposeBeforeLastRestart() {
	ids := o.shuffled()
	last := ids[len(ids)-1]
	for _, id := range ids[:len(ids)-1] {
		o.restart(id, o.oneIn(2), true)
		o.awaitComparison(id)
	}
	time.Sleep(checkTime)
	// A leader with the new program would notice the difference at once.
	require.NoError(o.t, o.Client().TransferLeadership(o.limited(), last))
	o.mustPay(true)
	require.NoError(o.t, o.Settle(o.t.Context()))
	o.stop(last, false)
	if o.oneIn(2) { // A check without the last server finds no difference.
		time.Sleep(checkTime)
	}
	o.start(last, true)
	if o.oneIn(2) {
		time.Sleep(time.Duration(o.random.IntN(5)) * time.Millisecond)
		o.restart(last, o.oneIn(2), true)
	}
	o.awaitComparison(last)
	time.Sleep(checkTime)
	o.requireNoWrongAnswer(true, false)
}

func TestTheLastServerOfARolloutIsNotOutvotedByTheFaultyRelease(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.mustPay(false)
		time.Sleep(time.Second)
		o.exposeBeforeLastRestart()
		require.False(t, o.isActivated())
		require.NotContains(t, o.problems(), "state replace")
		require.False(t, o.goBack(), "going back needs no repair")
	})
}

// The rollout ignores that server 2 has stopped. So only the leader executes the last payment before it is killed.
func TestAnAnswerThatOnlyThePreviousProgramHasConfirmedOutlastsItsLastServer(t *testing.T) {
	withLedger(t, 3, faultyLedgers[0], func(t *testing.T, o *ledgerRollout) {
		o.transferTo(1)
		o.restart(2, false, true)
		o.awaitComparison(2)
		o.mustPay(true)
		time.Sleep(checkTime)
		require.True(t, o.isStopped(2))
		o.stop(3, false)
		o.mustPay(true)
		o.restart(1, true, true)
		o.start(3, true)
		time.Sleep(checkTime)
		o.requireNoWrongAnswer(true, false)
		require.False(t, o.goBack(), "going back needs no repair")
	})
}

// hashless is a machine whose state cannot be hashed.
type hashless struct{ layer }

func (hashless) StateHash() uint64 { panic("the state has a value without a hash") }

func TestAReleaseThatRepairsAFailingHashServes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		type counter struct{ Count int }
		m := oarlock.NewModel(&counter{}, func(c *counter, _ oarlock.Entry, _ booking) (booked, error) {
			c.Count++
			return booked{}, nil
		})
		first := ledgerRelease{"hashless", func() statemachine.StateMachine { return hashless{m.New().(layer)} }}
		o := startLedgerFrom(t, rand.New(rand.NewPCG(1, 1)), 3, first, ledgerRelease{"a repair", m.New})
		_, err := o.pay(false)
		require.NoError(t, err)
		time.Sleep(time.Second)
		o.restart(1, true, true)
		time.Sleep(checkTime)
		require.False(t, o.isStopped(1), o.problems())
	})
}
