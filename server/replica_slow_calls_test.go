package server_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// sluggishLedger is a ledger in which one method is slow, on every server.
type sluggishLedger struct {
	ledger
	world   *slowWorld
	id      raft.ServerID
	version uint64
}

// dawdle makes the call slow if it is among the world's slow methods.
func (l *sluggishLedger) dawdle(method string) {
	w := l.world
	if slow := w.method.Load(); slow == nil || !slices.Contains(strings.Split(*slow, ", "), method) {
		return
	}
	takes := w.takes[l.id-1]
	if w.runs.Add(1) == 1 && w.firstHangs.Load() {
		takes = time.Hour
	}
	select {
	case <-time.After(takes):
	case <-w.ended:
	}
}

func (l *sluggishLedger) Apply(e statemachine.Entry) []byte {
	l.dawdle("Apply " + string(e.Command))
	return l.ledger.Apply(e)
}

func (l *sluggishLedger) Query(q []byte) ([]byte, error) {
	l.dawdle("Query " + string(q))
	if string(q) == "wait" && !l.world.waitOver.Load() {
		return nil, statemachine.NotYet()
	}
	return q, nil
}

func (l *sluggishLedger) Snapshot() (statemachine.Snapshot, error) {
	l.dawdle("Snapshot")
	return l.ledger.Snapshot()
}

func (l *sluggishLedger) StateHash() uint64 {
	l.dawdle("StateHash")
	return uint64(len(l.commands()))
}

func (l *sluggishLedger) Admit(command []byte) error {
	l.dawdle("Admit " + string(command))
	return nil
}

func (l *sluggishLedger) Versions() (lowest, highest uint64) { return 1, l.version }

func (l *sluggishLedger) SetVersion(uint64) {}

func (l *sluggishLedger) Migrate(uint64, statemachine.Entry) error {
	l.dawdle("Migrate")
	return nil
}

// slowWorld is a healthy cluster in which a client writes steadily.
type slowWorld struct {
	*cluster
	takes      []time.Duration // how long the slow method takes on each server
	method     atomic.Pointer[string]
	runs       atomic.Int64 // the slow calls that have begun
	firstHangs atomic.Bool  // the first of them does not return
	waitOver   atomic.Bool
	ended      chan struct{}

	writer       *client.Client
	written      atomic.Int64
	longestWrite atomic.Int64 // in nanoseconds of virtual time
	events       []*server.Subscription
}

// startSlowWorld starts one server for each duration. Each runs version 2 of the program, while version 1 is active.
func startSlowWorld(t *testing.T, takes []time.Duration, preferred raft.ServerID, writeInterval time.Duration, edits ...func(*server.Options)) *slowWorld {
	w := &slowWorld{takes: takes, ended: make(chan struct{})}
	w.cluster = newCluster(t, len(takes), func(c *cluster) {
		c.machine = func(m *member) statemachine.StateMachine {
			return &sluggishLedger{world: w, id: m.id, version: min(m.runs, 2)}
		}
		c.options = func(o *server.Options) {
			o.Group.CheckInterval, o.Group.SnapshotReplayTime = time.Hour, time.Hour
			if o.Group.StateMachine.(*sluggishLedger).id == preferred {
				o.Group.Priority = 1
			}
			for _, edit := range edits {
				edit(o)
			}
		}
	}).start()
	_, err := w.leader().server.Upgrade(t.Context(), group, server.UpgradeHold)
	require.NoError(t, err)
	for _, m := range w.members {
		m.stop()
		m.start()
		w.events = append(w.events, m.server.Events(10_000))
		time.Sleep(time.Second)
	}
	w.writer = w.connect(client.Options{})
	ctx, cancel := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			if _, err := w.writer.Propose(ctx, []byte("x")); ctx.Err() == nil && assert.NoError(t, err) {
				w.written.Add(1)
				w.longestWrite.Store(max(w.longestWrite.Load(), int64(time.Since(began))))
			}
			time.Sleep(writeInterval)
		}
	})
	t.Cleanup(func() {
		close(w.ended)
		cancel()
		writing.Wait()
	})
	time.Sleep(20 * electionTimeoutMax) // The transfers of the rollout are then long past.
	return w
}

func (w *slowWorld) connect(o client.Options) *client.Client {
	servers := make(map[string]*server.Server)
	for _, m := range w.members {
		servers[memnet.Address(m.id)] = m.server
		o.Servers = append(o.Servers, memnet.Address(m.id))
	}
	o.Dial = func(_ context.Context, address string) (net.Conn, error) { return servers[address].Connect(), nil }
	c, err := client.New(o)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { require.NoError(w.t, c.Close()) })
	return c
}

// leading returns the leader of the latest term that has one. Unlike cluster.leader, it needs no state machine.
func (w *slowWorld) leading() (leader *member, term raft.Term) {
	for leader == nil {
		for _, m := range w.members {
			if st := m.status(); st.Role == raft.RoleLeader && st.Term > term {
				leader, term = m, st.Term
			}
		}
		time.Sleep(time.Millisecond)
	}
	return leader, term
}

// queryImpatiently acts like an old client that also writes: it repeats its query soon after each change of the leader.
func (w *slowWorld) queryImpatiently(ctx context.Context) error {
	for ctx.Err() == nil {
		attempt, cancel := context.WithCancel(ctx)
		_, term := w.leading()
		go func() {
			for attempt.Err() == nil {
				if _, now := w.leading(); now != term {
					time.AfterFunc(3*time.Second, cancel)
					return
				}
				time.Sleep(50 * time.Millisecond)
			}
		}()
		_, err := w.writer.Query(attempt, []byte("slow"))
		cancel()
		if !errors.Is(err, context.Canceled) {
			return err
		}
	}
	return ctx.Err()
}

// snapshotAsLeader acts like a task of the leader: each new leader begins it again, until one completes it in its term.
func (w *slowWorld) snapshotAsLeader(ctx context.Context) error {
	done := make(chan raft.Term, 1)
	var begun raft.Term
	for ctx.Err() == nil {
		leader, term := w.leading()
		if term != begun {
			begun = term
			go func() {
				if leader.server.TakeSnapshot(ctx, group) == nil {
					select {
					case done <- term:
					case <-ctx.Done():
					}
				}
			}()
		}
		select {
		case completed := <-done:
			if completed == term {
				return nil
			}
		case <-time.After(50 * time.Millisecond):
		}
	}
	return ctx.Err()
}

// slowCall is one use of the application that is slow.
type slowCall struct {
	name, method string
	task         string // how a report must describe the call
	runsMax      int64  // how often the method may run in the whole cluster, including a trial; 0 if it is not counted
	call         func(ctx context.Context, w *slowWorld) error
}

func errorOf[T any](_ T, err error) error { return err }

var slowCalls = []slowCall{
	{"query of the writer", "Query slow", "answer a query", 2, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.Query(ctx, []byte("slow")))
	}},
	{"stale query of the writer", "Query slow", "answer a query", 1, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.QueryLocal(ctx, []byte("slow")))
	}},
	{"query of a reader", "Query slow", "answer a query", 2, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.connect(client.Options{}).Query(ctx, []byte("slow")))
	}},
	{"query on any server", "Query slow", "answer a query", 2, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.connect(client.Options{ReadFrom: client.ReadAny}).Query(ctx, []byte("slow")))
	}},
	{"query in the leader's process", "Query slow", "answer a query", 1, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.leader().server.Query(ctx, group, []byte("slow")))
	}},
	{"query in a follower's process", "Query slow", "answer a query", 1, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.others(w.leader())[0].server.Query(ctx, group, []byte("slow")))
	}},
	{"query of an impatient client", "Query slow", "answer a query", 0, func(ctx context.Context, w *slowWorld) error {
		return w.queryImpatiently(ctx)
	}},
	{"waiting query", "Query wait", "answer a query", 0, func(ctx context.Context, w *slowWorld) error {
		time.AfterFunc(6*w.takes[0], func() { w.waitOver.Store(true) })
		return errorOf(w.writer.Query(ctx, []byte("wait")))
	}},
	{"command", "Apply slow", "execute a command", 0, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.Propose(ctx, []byte("slow")))
	}},
	{"admission", "Admit slow", "admit a command", 0, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.Propose(ctx, []byte("slow")))
	}},
	{"snapshot", "Snapshot", "take a snapshot", 0, func(ctx context.Context, w *slowWorld) error {
		return w.snapshotAsLeader(ctx)
	}},
	{"hash", "StateHash", "hash the state", 0, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.Check(ctx, client.CheckNow))
	}},
	{"migration", "Migrate", "migrate the state", 0, func(ctx context.Context, w *slowWorld) error {
		return errorOf(w.writer.Upgrade(ctx, client.UpgradeRelease))
	}},
}

// check makes a slow call, and compares what follows with the promises. Leadership may move once, and may return to a
// preferred server.
func (c slowCall) check(t *testing.T, takes []time.Duration, preferred raft.ServerID, writeInterval time.Duration) {
	w := startSlowWorld(t, takes, preferred, writeInterval)
	_, before := w.leading()
	w.method.Store(&c.method)
	ctx, cancel := context.WithTimeout(t.Context(), 15*takes[0])
	defer cancel()
	began := time.Now()
	require.NoError(t, c.call(ctx, w))
	took := time.Since(began)
	time.Sleep(3*takes[0] + 10*electionTimeoutMax)

	_, after := w.leading()
	elections := 1
	if preferred != 0 {
		elections++
	}
	require.LessOrEqual(t, int(after-before), elections, "elections")
	require.Positive(t, w.runs.Load())
	if c.runsMax > 0 {
		require.LessOrEqual(t, w.runs.Load(), c.runsMax, "runs")
		require.Less(t, took, slices.Max(takes)+electionTimeoutMax/2, "the first run gives the answer")
		require.Less(t, time.Duration(w.longestWrite.Load()), 3*electionTimeoutMax, "the writes continue")
	}
	for k, m := range w.members {
		for _, e := range hangEvents(w.events[k]) {
			require.ErrorContains(t, e.Err, "its task is to "+c.task)
		}
		require.Empty(t, m.server.Status().Troubles)
	}
}

func TestSlowCallIsAnsweredAndMovesLeadershipAtMostOnce(t *testing.T) {
	for _, c := range slowCalls {
		for _, d := range []time.Duration{2 * time.Second, 10 * time.Second} {
			t.Run(fmt.Sprint(c.name, " ", d), func(t *testing.T) {
				isUsual := c.name == "query of the writer" || c.name == "command"
				if d > 2*time.Second || !isUsual {
					slowtest.Mark(t)
				}
				inBubble(t, func(t *testing.T) { c.check(t, []time.Duration{d, d * 9 / 10, d * 11 / 10}, 0, 100*time.Millisecond) })
			})
		}
	}
}

func TestRandomSlowCallsLeaveAHealthyClusterAlone(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, run))
		c := slowCalls[r.IntN(len(slowCalls))]
		usual := (700*time.Millisecond + time.Duration(r.Int64N(int64(700*time.Millisecond)))) << r.IntN(5)
		takes := make([]time.Duration, 3+2*r.IntN(2))
		for k := range takes {
			takes[k] = usual * time.Duration(80+r.IntN(40)) / 100
		}
		preferred := raft.ServerID(r.IntN(2) * (1 + r.IntN(len(takes))))
		writeInterval := 50 * time.Millisecond << r.IntN(7)
		t.Run(fmt.Sprint(run, " ", c.name), func(t *testing.T) {
			t.Logf("it takes %v, server %d is preferred, and a write comes every %v", takes, preferred, writeInterval)
			inBubble(t, func(t *testing.T) { c.check(t, takes, preferred, writeInterval) })
		})
	}
}

func TestWritesPassASlowQuerySoonAfterAnOperatorsTransfer(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for run := range 8 {
		inBubble(t, func(t *testing.T) {
			preferred := raft.ServerID(run % 2) // Its priority causes a second transfer.
			w := startSlowWorld(t, slices.Repeat([]time.Duration{10 * time.Second}, 3), preferred, 50*time.Millisecond<<r.IntN(6))
			require.NoError(t, w.writer.TransferLeadership(t.Context(), w.others(w.leader())[r.IntN(2)].id))
			for preferred != 0 && w.leader().id != preferred {
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(time.Duration(r.Int64N(int64(3 * time.Second))))
			w.method.Store(new("Query slow"))
			require.NoError(t, errorOf(w.leader().server.Query(t.Context(), group, []byte("slow"))))
			time.Sleep(time.Second)
			require.Less(t, time.Duration(w.longestWrite.Load()), 3*electionTimeoutMax, "run %d", run)
		})
	}
}

func TestSlowActivationCausesNoElectionAndNoReport(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 6 {
		inBubble(t, func(t *testing.T) {
			takes := make([]time.Duration, 3)
			for k := range takes {
				takes[k] = time.Second + time.Duration(r.Int64N(int64(5*time.Second)))
			}
			w := startSlowWorld(t, takes, 0, 100*time.Millisecond)
			_, before := w.leading()
			w.method.Store(new("Migrate, StateHash, Snapshot"))
			require.NoError(t, errorOf(w.writer.Upgrade(t.Context(), client.UpgradeRelease)))
			time.Sleep(20 * time.Second)
			_, after := w.leading()
			require.Equal(t, before, after, "%v", takes)
			for _, events := range w.events {
				require.Empty(t, hangEvents(events), "%v", takes)
			}
		})
	}
}

func TestLeaderGivesWayIfItsMigrationHangs(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := startSlowWorld(t, []time.Duration{time.Hour, 0, 0}, 1, time.Second)
		w.method.Store(new("Migrate"))
		ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
		defer cancel()
		require.NoError(t, errorOf(w.writer.Upgrade(ctx, client.UpgradeRelease)))
		require.ErrorContains(t, hangEvents(w.events[0])[0].Err, "its task is to migrate the state")
	})
}

func TestWritesAndOtherQueriesPassASlowQuery(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := startSlowWorld(t, []time.Duration{time.Hour, time.Hour, time.Hour}, 0, 100*time.Millisecond)
		w.method.Store(new("Query slow"))
		answers := make(chan error, 2)
		for _, q := range []string{"slow", "quick"} {
			go func() { answers <- errorOf(w.writer.Query(t.Context(), []byte(q))) }()
			time.Sleep(10 * time.Millisecond)
		}
		written := w.written.Load()
		time.Sleep(5 * electionTimeoutMax)
		require.Len(t, answers, 1)
		require.NoError(t, <-answers)
		require.Greater(t, w.written.Load(), written+10)
	})
}

// batchingLedger runs each batch of queries to its end, and hands over each outcome at once.
type batchingLedger struct{ *sluggishLedger }

func (batchingLedger) BatchesQueries() bool { return true }

func (l batchingLedger) QueryBatch(queries []statemachine.Entry, _ time.Duration, complete func(apply.QueryOutcome)) error {
	for _, q := range queries {
		answer, err := l.Query(q.Command)
		complete(apply.QueryOutcome{Answer: answer, Err: err})
	}
	return nil
}

func TestQueriesPassASlowOneOfTheirBatch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := &slowWorld{takes: []time.Duration{time.Hour, time.Hour, time.Hour}, ended: make(chan struct{})}
		defer close(w.ended)
		w.cluster = newCluster(t, 3, func(c *cluster) {
			c.machine = func(m *member) statemachine.StateMachine {
				return batchingLedger{&sluggishLedger{world: w, id: m.id, version: 1}}
			}
		}).start()
		k := w.connect(client.Options{})
		require.NoError(t, errorOf(k.Propose(t.Context(), []byte("x"))))
		w.method.Store(new("Query slow"))
		// The queries that arrive during the first one's heartbeat round form one batch.
		require.NoError(t, w.net.SetFaults(memnet.Faults{DelayMin: time.Millisecond, DelayMax: time.Millisecond}))
		answers := make(chan error, 9)
		for _, q := range []string{"a", "b", "c", "d", "slow", "e", "f", "g", "h"} {
			go func() { answers <- errorOf(k.Query(t.Context(), []byte(q))) }()
			synctest.Wait()
		}
		time.Sleep(100 * time.Millisecond)
		require.NoError(t, errorOf(k.Propose(t.Context(), []byte("x"))))
		time.Sleep(5 * electionTimeoutMax)
		require.Len(t, answers, 8)
		for range 8 {
			require.NoError(t, <-answers)
		}
		require.EqualValues(t, 2, w.runs.Load(), "the query and its trial")
	})
}

func TestLeaderThatTookOverFromAWitnessStillGivesWayForASlowQuery(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := &slowWorld{takes: []time.Duration{time.Hour, time.Hour, time.Hour}, ended: make(chan struct{})}
		defer close(w.ended)
		w.cluster = newWitnessCluster(t, 3, func(c *cluster) {
			c.machine = func(m *member) statemachine.StateMachine { return &sluggishLedger{world: w, id: m.id, version: 1} }
		}).start()
		first := w.leader()
		second := w.members[2-int(first.id)]
		second.crash(0)
		w.propose("only the witness has this too")
		first.crash(0)
		second.start()
		require.Equal(t, second, w.leader())
		first.start()
		time.Sleep(20 * electionTimeoutMax)

		w.method.Store(new("Query slow"))
		k := w.connect(client.Options{})
		require.NoError(t, errorOf(k.Propose(t.Context(), []byte("x"))))
		go k.Query(t.Context(), []byte("slow")) //nolint:errcheck // It ends with the test.
		time.Sleep(100 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 5*electionTimeoutMax)
		defer cancel()
		require.NoError(t, errorOf(k.Propose(ctx, []byte("x"))))
	})
}
