package edits

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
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

var tableRollouts = flag.Int("edits.tables", 32, "number of rollouts of a new table")

// checkTime is enough virtual time for an election, a state check and an activation.
const checkTime = 10 * time.Second

// A tableRollout takes a shop through its releases. Its oracle is the set of acknowledged requests.
type tableRollout struct {
	*servertest.Cluster
	t         *testing.T
	random    *rand.Rand
	shop      shop
	kinds     []string              // the kinds of requests that callers send during a rollout
	runs      map[raft.ServerID]int // each server's release
	hashTimes map[raft.ServerID]time.Duration

	lastID       int
	acknowledged map[int]string
	refused      map[int]string // the orders that an early write has ended
	hasCrashed   bool

	mu     sync.Mutex
	alarms []string // the log lines on which operators alert
}

func startShop(t *testing.T, random *rand.Rand, servers int, configure func(*server.Options)) *tableRollout {
	return shops[random.IntN(len(shops))].start(t, random, servers, configure)
}

func (s shop) start(t *testing.T, random *rand.Rand, servers int, configure func(*server.Options)) *tableRollout {
	o := &tableRollout{
		t: t, random: random, shop: s, kinds: []string{order}, hashTimes: map[raft.ServerID]time.Duration{},
		runs: map[raft.ServerID]int{}, acknowledged: map[int]string{}, refused: map[int]string{},
	}
	o.Cluster = servertest.Start(t, servertest.Options{
		Servers: servers, Seed: random.Uint64(), FailuresExpected: true,
		Machine: func(id raft.ServerID) statemachine.StateMachine {
			return buildOf(o.shop.releases[o.runs[id]](), 1+o.runs[id], o.hashTimes[id])
		},
		Configure: func(_ raft.ServerID, options *server.Options) {
			options.Logger = slog.New(slog.NewTextHandler(o, &slog.HandlerOptions{Level: slog.LevelWarn}))
			if configure != nil {
				configure(options)
			}
		},
	})
	time.Sleep(checkTime) // A restart during the bootstrap would leave the group without a schema.
	return o
}

// Write receives one line of a server's log.
func (o *tableRollout) Write(line []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	// After a crash, that note is true for any release.
	if bytes.Contains(line, []byte("msg=trouble")) && !bytes.Contains(line, []byte("a new program has executed entries")) {
		o.alarms = append(o.alarms, string(line))
	}
	return len(line), nil
}

func (o *tableRollout) takeAlarms() (lines []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	lines, o.alarms = o.alarms, nil
	return lines
}

func (o *tableRollout) oneIn(n int) bool { return o.random.IntN(n) == 0 }

func (o *tableRollout) anyServer() raft.ServerID { return o.IDs()[o.random.IntN(len(o.IDs()))] }

func (o *tableRollout) send(kind string) {
	o.lastID++
	ctx, cancel := context.WithTimeout(o.t.Context(), 3*checkTime)
	defer cancel()
	_, err := o.shop.propose(ctx, o.Client(), request{kind, o.lastID})
	o.t.Logf("%s %d: %v", kind, o.lastID, err)
	switch {
	case err == nil:
		o.acknowledged[o.lastID] = kind
	case ctx.Err() != nil: // Every running server has stopped serving.
		require.ErrorContains(o.t, err, server.ErrQuarantined.Error())
	case kind == order:
		require.ErrorContains(o.t, err, "not active yet")
		o.refused[o.lastID] = kind
	default:
		require.Equal(o.t, invalidOrder, kind, "%v", err)
	}
}

func (o *tableRollout) sendSome() {
	for range o.random.IntN(3) {
		o.send(o.kinds[o.random.IntN(len(o.kinds))])
	}
}

func (o *tableRollout) upgrade(action client.UpgradeAction) client.UpgradeStatus {
	ctx, cancel := context.WithTimeout(o.t.Context(), time.Minute)
	defer cancel()
	status, err := o.Client().Upgrade(ctx, action)
	require.NoError(o.t, err)
	return status
}

func (o *tableRollout) isIndexActive() bool {
	return o.upgrade(client.UpgradeShow).SchemaItems > len(o.shop.releases[withoutIndex]().(layer).Schema())
}

func (o *tableRollout) stop(id raft.ServerID, crashes bool) {
	o.t.Logf("server %d stops; by a crash: %v", id, crashes)
	if crashes {
		o.hasCrashed = true
		require.NoError(o.t, o.Crash(id))
	} else {
		require.NoError(o.t, o.Stop(id))
	}
}

func (o *tableRollout) start(id raft.ServerID, release int) {
	o.t.Logf("server %d starts release %d", id, release)
	o.runs[id] = release
	require.NoError(o.t, o.Start(id))
}

// deploy gives all servers a release, one after another or all at once. afterStep runs after each start.
func (o *tableRollout) deploy(release int, mayCrash bool, afterStep func()) {
	ids := o.IDs()
	o.random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	batchSize := 1
	if o.oneIn(4) {
		batchSize = len(ids)
	}
	for batch := range slices.Chunk(ids, batchSize) {
		for _, id := range batch {
			o.stop(id, mayCrash && o.oneIn(2))
		}
		if 2*len(batch) < len(ids) {
			o.sendSome()
		}
		for _, id := range batch {
			o.start(id, release)
		}
		afterStep()
	}
}

// disturb does one of the things that may happen between two steps of a rollout.
func (o *tableRollout) disturb(mayCrash bool) {
	switch id := o.anyServer(); o.random.IntN(6) {
	case 0:
		o.stop(id, mayCrash && o.oneIn(2))
		o.start(id, o.runs[id])
	case 1:
		o.awaitChecks()
		if err := o.Server(id).TakeSnapshot(o.t.Context(), raft.DefaultGroup); err != nil {
			require.ErrorIs(o.t, err, server.ErrQuarantined)
		}
	case 2:
		time.Sleep(checkTime)
	}
}

func (o *tableRollout) statusOf(id raft.ServerID) server.GroupStatus {
	return o.Server(id).Status().Groups[0]
}

// awaitChecks waits as `oarlock member wait` does. It returns the advice with which a server stops the rollout, or "".
func (o *tableRollout) awaitChecks() (advice string) {
	isReady := func() bool {
		var commit raft.Index
		if serves := func(id raft.ServerID) bool { return !o.statusOf(id).Checks.Quarantined }; slices.ContainsFunc(o.IDs(), serves) {
			ctx, cancel := context.WithTimeout(o.t.Context(), checkTime/4)
			defer cancel()
			leader, err := o.Leader(ctx)
			if err != nil { // The last server that served may have just stopped.
				return false
			}
			commit = o.statusOf(leader).Commit
		}
		return !slices.ContainsFunc(o.IDs(), func(id raft.ServerID) bool {
			st := o.statusOf(id)
			if st.Checks.ReplayDiffers != "" {
				advice = st.Checks.ReplayDiffers
				return false
			}
			return st.Checks.ReplayPending || st.Applied < commit
		})
	}
	for began := time.Now(); !isReady(); time.Sleep(10 * time.Millisecond) {
		require.Less(o.t, time.Since(began), checkTime, "member wait does not end")
	}
	return advice
}

// replicaOf reads the state of one server.
type replicaOf struct{ server *server.Server }

func (r replicaOf) Query(ctx context.Context, query []byte, _ ...oarlock.Consistency) ([]byte, error) {
	return r.server.QueryLocal(ctx, raft.DefaultGroup, query)
}

// missing describes an acknowledged request that a replica lacks, or returns "".
func (o *tableRollout) missing() string {
	for _, id := range o.IDs() {
		got, err := o.shop.stock.Ask(o.t.Context(), replicaOf{o.Server(id)}, true)
		if err != nil {
			return fmt.Sprintf("server %d: %v", id, err)
		}
		for key, kind := range o.acknowledged {
			if got.Orders[key] != kind {
				return fmt.Sprintf("server %d lacks the %s %d", id, kind, key)
			}
		}
	}
	return ""
}

func (o *tableRollout) requireWhole() {
	time.Sleep(checkTime)
	require.Empty(o.t, o.Failures())
	require.Empty(o.t, o.awaitChecks(), "a rollout is stopped without a cause")
	require.Empty(o.t, o.missing())
	result, err := o.Client().Check(o.t.Context(), client.CheckNow)
	require.NoError(o.t, err)
	for _, note := range result.Unchecked {
		require.NotRegexp(o.t, `^on server \d+, $`, note)
	}
	require.False(o.t, slices.ContainsFunc(result.Differences, func(d client.Difference) bool { return d.Kind == client.DifferenceState }),
		"%+v", result)
}

// releaseEarlyIndex rolls out the second release. Like a careless supervisor, it goes on whatever the servers report.
func (o *tableRollout) releaseEarlyIndex(mayCrash bool) {
	isHeld := o.oneIn(3)
	if isHeld {
		o.upgrade(client.UpgradeHold)
	}
	o.deploy(withEarlyIndex, mayCrash, func() {
		o.sendSome()
		// Harmless writes would delay the next requested check.
		if o.oneIn(2) && !slices.Contains(o.kinds, invalidOrder) && o.awaitChecks() == "" {
			require.Empty(o.t, o.missing(), "member wait has passed")
		}
		o.disturb(mayCrash)
	})
	if isHeld {
		o.sendSome()
		o.disturb(mayCrash)
		o.upgrade(client.UpgradeRelease)
	}
	time.Sleep(checkTime)
}

// goBack follows the advice of a rollout that has stopped.
func (o *tableRollout) goBack() {
	require.Contains(o.t, o.awaitChecks(), "start the previous program", "the activation waits in silence")
	require.Contains(o.t, fmt.Sprint(o.upgrade(client.UpgradeShow).Blockers), "start the previous program")
	if o.oneIn(2) {
		o.deploy(withEarlyIndex, true, func() { time.Sleep(checkTime) })
		require.False(o.t, o.isIndexActive(), "a restart has ended the wait")
	}
	o.kinds = []string{gift}
	o.deploy(withoutIndex, true, o.sendSome)
	time.Sleep(checkTime)
	isStopped := func(id raft.ServerID) bool { return o.statusOf(id).Checks.Quarantined }
	if !slices.ContainsFunc(o.IDs(), isStopped) {
		maps.Copy(o.acknowledged, o.refused) // Going back executes them.
	} else {
		require.NotEmpty(o.t, o.refused, "only a sealed refusal of the new program may stop the previous one")
		repair(o.t, o.Client(), o.IDs(), isStopped)
	}
	o.requireWhole()
}

// repair is an operator who has gone back after the trust has moved. If no server has kept the sealed state, it chooses one.
func repair(t *testing.T, c *client.Client, ids []raft.ServerID, isStopped func(raft.ServerID) bool) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*checkTime)
	defer cancel()
	if !slices.ContainsFunc(ids, func(id raft.ServerID) bool { return !isStopped(id) }) {
		require.NoError(t, c.ReleaseQuarantine(ctx, ids[0]))
		time.Sleep(checkTime)
	}
	for _, id := range ids {
		_, err := c.Check(ctx, client.CheckNow)
		require.NoError(t, err)
		if !isStopped(id) {
			continue
		}
		if _, err = c.ReplaceState(ctx, id, false); err != nil {
			require.ErrorContains(t, err, "a majority of the voters has the state")
			_, err = c.ReplaceState(ctx, id, true)
			require.NoError(t, err)
		}
	}
}

// awaitReady waits for a server as Node.WaitReady does.
func (o *tableRollout) awaitReady(id raft.ServerID) {
	for began := time.Now(); o.Server(id).Barrier(o.t.Context(), raft.DefaultGroup) != nil; time.Sleep(time.Millisecond) {
		require.Less(o.t, time.Since(began), checkTime, "server %d does not become ready", id)
	}
}

// smokeTest calls the new command as soon as all servers are ready, if they all run the release.
func (o *tableRollout) smokeTest(release int) {
	if slices.ContainsFunc(o.IDs(), func(id raft.ServerID) bool { return o.runs[id] != release }) {
		return
	}
	for _, id := range o.IDs() {
		o.awaitReady(id)
	}
	_, err := o.shop.note(o.t.Context(), o.Client(), 1)
	require.NoError(o.t, err, "a ready cluster rejects its new command")
}

func (o *tableRollout) releaseVersionedIndex() {
	o.kinds = []string{order, invalidOrder, gift}
	o.hashTimes[o.anyServer()] = time.Duration(o.random.IntN(3)) * 20 * time.Millisecond
	o.deploy(withVersionedIndex, true, func() {
		o.smokeTest(withVersionedIndex)
		o.sendSome()
	})
	o.requireWhole()
	require.Equal(o.t, uint64(2), o.upgrade(client.UpgradeShow).Version)
	for _, id := range o.IDs() {
		got, err := o.shop.stock.Ask(o.t.Context(), replicaOf{o.Server(id)}, true)
		require.NoError(o.t, err)
		require.True(o.t, got.Index[-1], "server %d lacks the note", id)
		for key, kind := range o.acknowledged {
			require.Equal(o.t, kind == order, got.Index[key], "the index of server %d for %d", id, key)
		}
	}
}

func (o *tableRollout) run() (outcome string) {
	o.kinds = [][]string{{order}, {order, gift}, {order, invalidOrder, gift}, {invalidOrder, gift}, {gift}}[o.random.IntN(5)]
	mayCrash := !o.oneIn(3)
	for range 2 {
		o.sendSome()
		o.disturb(mayCrash)
	}
	o.send(o.kinds[0])
	if o.oneIn(8) {
		o.releaseVersionedIndex()
		require.Empty(o.t, o.takeAlarms())
		return "correct release"
	}
	o.releaseEarlyIndex(mayCrash)
	writesEarly := o.kinds[0] != gift
	if !writesEarly {
		require.Empty(o.t, o.takeAlarms())
	}
	if o.isIndexActive() {
		o.requireWhole()
		return "activated"
	}
	mayHaveLost := slices.Contains(o.kinds, order) || writesEarly && o.hasCrashed
	require.True(o.t, mayHaveLost, "a correct release waits: %+v", o.upgrade(client.UpgradeShow).Blockers)
	if !slices.Contains(o.kinds, order) && o.oneIn(2) {
		_, err := o.Client().Check(o.t.Context(), client.CheckDismiss)
		require.NoError(o.t, err)
		o.requireWhole()
		require.True(o.t, o.isIndexActive())
		return "dismissed"
	}
	if o.oneIn(2) && o.replaceStates() {
		return "replaced a wrong state" // The leader's snapshot has made its own refusals final.
	}
	o.goBack()
	o.releaseVersionedIndex()
	return "went back"
}

func TestAWriteToAnInactiveTableLosesNoAcknowledgedCommand(t *testing.T) {
	slowtest.Mark(t)
	seed, outcomes := testcluster.Seed(t), map[string]int{}
	for i := range *tableRollouts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				servers := []int{3, 1, 3, 2}[i%4]
				outcomes[startShop(t, rand.New(rand.NewPCG(seed, uint64(i))), servers, nil).run()]++
			})
		})
	}
	t.Log(outcomes)
}

func (o *tableRollout) problems() string {
	var all []string
	for _, id := range o.IDs() {
		all = append(all, o.Server(id).Status().Troubles...)
	}
	return strings.Join(all, "\n")
}

func (o *tableRollout) restartAll(release int, crashes bool) {
	for _, id := range o.IDs() {
		o.stop(id, crashes)
	}
	for _, id := range o.IDs() {
		o.start(id, release)
	}
	time.Sleep(checkTime)
}

func withShop(t *testing.T, servers int, configure func(*server.Options), test func(*testing.T, *tableRollout)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) { test(t, startShop(t, rand.New(rand.NewPCG(1, 1)), servers, configure)) })
}

func TestAStoredHashOfThePreviousProgramEndsTheDoubt(t *testing.T) {
	withShop(t, 1, nil, func(t *testing.T, o *tableRollout) {
		o.send(invalidOrder)
		time.Sleep(checkTime)
		o.restartAll(withEarlyIndex, true)
		require.True(t, o.isIndexActive())
	})
}

func TestAProgramsOwnRefusalsAreNotInDoubtAfterACrash(t *testing.T) {
	withShop(t, 1, nil, func(t *testing.T, o *tableRollout) {
		o.send(gift)
		o.upgrade(client.UpgradeHold)
		o.restartAll(withEarlyIndex, false)
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		o.upgrade(client.UpgradeRelease)
		require.True(t, o.isIndexActive())
	})
}

func TestADifferenceOutlastsTheOnlyServerThatCompletedTheCommand(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		o.send(gift)
		leader, err := o.Leader(t.Context())
		require.NoError(t, err)
		for _, id := range slices.DeleteFunc(o.IDs(), func(id raft.ServerID) bool { return id == leader }) {
			o.stop(id, false)
			o.start(id, withEarlyIndex)
			require.Empty(t, o.awaitChecks())
		}
		o.send(order)
		require.Contains(t, o.awaitChecks(), "it has refused commands because they write to a table")
		o.stop(leader, true)
		time.Sleep(checkTime)
		_, err = o.Client().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: leader}}}})
		require.NoError(t, err)
		time.Sleep(checkTime)
		require.False(t, o.isIndexActive())
	})
}

func TestAStreamOfRefusalsNeitherBlocksMemberWaitNorTheActivation(t *testing.T) {
	withShop(t, 3, nil, func(t *testing.T, o *tableRollout) {
		ctx, cancel := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		callers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				_, _ = o.shop.propose(ctx, o.Client(), request{Kind: invalidOrder}) // Each call fails.
			}
		})
		defer callers.Wait()
		defer cancel()
		for _, id := range o.IDs() {
			o.stop(id, false)
			o.start(id, withEarlyIndex)
			require.Empty(t, o.awaitChecks())
			before, checksMax := o.statusOf(id).Checks.Checks, uint64(checkTime/(100*time.Millisecond)) // the pace of mixed builds
			if id == 3 {
				checksMax = 10
			}
			time.Sleep(checkTime)
			require.Less(t, o.statusOf(id).Checks.Checks-before, checksMax)
		}
		require.True(t, o.isIndexActive())
	})
}

func TestFinalizingActivatesNoTableWhileAReplayIsInDoubt(t *testing.T) {
	withShop(t, 1, func(options *server.Options) { options.Group.InternalKeepsLevel = true }, func(t *testing.T, o *tableRollout) {
		o.shop = shops[0]
		o.restartAll(withoutIndex, false)
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		_, err := o.Client().Upgrade(t.Context(), client.UpgradeFinalize)
		require.ErrorContains(t, err, "start the previous program")
		o.restartAll(withVersionedIndex, false)
		require.True(t, o.upgrade(client.UpgradeFinalize).Finalized)
		o.requireWhole()
	})
}

func TestWithoutAutomaticChecksATableActivatesAtOnce(t *testing.T) {
	withShop(t, 1, func(options *server.Options) { options.Group.CheckInterval = -1 }, func(t *testing.T, o *tableRollout) {
		o.send(invalidOrder)
		o.restartAll(withEarlyIndex, true)
		require.True(t, o.isIndexActive())
	})
}

func TestARollbackReportsTheRefusedEntriesOfItsBackup(t *testing.T) {
	withShop(t, 1, nil, func(t *testing.T, o *tableRollout) {
		o.send(order)
		var file bytes.Buffer
		_, err := o.Client().Backup(t.Context(), &file, client.BackupOptions{History: true})
		require.NoError(t, err)
		o.restartAll(withEarlyIndex, false)
		require.True(t, o.isIndexActive())
		require.Empty(t, o.problems())
		_, err = o.Client().RollbackToEntry(t.Context(), bytes.NewReader(file.Bytes()), 0, client.RollbackOptions{})
		require.ErrorContains(t, err, "differently from the program that wrote them")
		require.Empty(t, o.missing())
		_, err = o.Client().RollbackToEntry(t.Context(), bytes.NewReader(file.Bytes()), 0, client.RollbackOptions{AcceptLoss: true})
		require.NoError(t, err)
		require.NotEmpty(t, o.missing())
		require.Contains(t, o.problems(), "refused some of them")
	})
}

func TestARequiredSnapshotNamesTheLossOfTheWayBack(t *testing.T) {
	withShop(t, 1, func(options *server.Options) {
		options.Group.SnapshotLogBytes, options.Group.SnapshotKeepBytes = 8<<10, 8<<10
	}, func(t *testing.T, o *tableRollout) {
		o.send(order)
		o.restartAll(withEarlyIndex, true)
		for range 400 { // The test's store cannot report its free space, so the pointer moves at the log's limit.
			o.send(gift)
		}
		time.Sleep(checkTime)
		o.restartAll(withoutIndex, true)
		require.NotEmpty(t, o.missing())
		require.Contains(t, o.problems(), "required a snapshot of that state")
	})
}
