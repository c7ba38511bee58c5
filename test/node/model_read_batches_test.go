package oarlock_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// crowd is a number of readers of whom most must form batches.
const crowd = 200

// isInBatch reports whether the running function of a Read shares a query. Without it, the tests could pass without a batch.
func isInBatch() bool { return bytes.Contains(debug.Stack(), []byte(".runBatch")) }

func startReadyNode(t *testing.T, machine oarlock.StateMachine) *oarlock.Node {
	n, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), machine))
	require.NoError(t, err)
	closeAtCleanup(t, n)
	require.NoError(t, n.WaitReady(testcluster.Context(t)))
	return n
}

// startWithFollower starts three nodes. It returns the leader and a follower.
func startWithFollower(t *testing.T, m *oarlock.Model[map[string]int, string, int]) (leader, follower *oarlock.Node) {
	var members []oarlock.Member
	for id := range oarlock.ServerID(3) {
		members = append(members, oarlock.Member{ID: id + 1, Address: freeAddress(t)})
	}
	var nodes []*oarlock.Node
	for _, member := range members {
		n, err := oarlock.Create(testOptions(t, t.TempDir(), member.ID, member.Address, m.New()), members...)
		require.NoError(t, err)
		closeAtCleanup(t, n)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		require.NoError(t, n.WaitReady(testcluster.Context(t)))
	}
	id := max(nodes[0].Status().Leader, 1) // The test also holds if leadership moves.
	return nodes[id-1], nodes[id%3]
}

// The readers call a follower, which executes a write only after the leader has acknowledged it.
func TestSimultaneousReadsKeepTheirOwnOutcomes(t *testing.T) {
	t.Parallel()
	ctx, m, seed := testcluster.Context(t), wordsModel(), testcluster.Seed(t)
	leader, follower := startWithFollower(t, m)
	const writes = 40
	var acknowledged, panics, batchedPanics atomic.Int64
	isDone := func() bool { return acknowledged.Load() >= writes && batchedPanics.Load() > 0 || t.Failed() }

	readOnce := func(random *rand.Rand) {
		own, cancel := context.WithCancel(ctx)
		defer cancel()
		isCancelled, mustPanic := random.IntN(25) == 0, random.IntN(500) == 0
		if isCancelled {
			time.AfterFunc(time.Duration(random.Int64N(int64(time.Millisecond))), cancel)
		}
		before, seen := int(acknowledged.Load()), 0
		var runs atomic.Int32
		err := m.Read(own, follower, func(counts map[string]int) {
			seen = counts["word"]
			if mustPanic { // It may run again, if the server refuses its query meanwhile.
				panics.Add(1)
				if isInBatch() {
					batchedPanics.Add(1)
				}
				panic("a mistake")
			}
			assert.EqualValues(t, 1, runs.Add(1), "a function runs at most once, and never after its call")
		})
		ran := runs.Add(1) == 2
		switch {
		case isCancelled && errors.Is(err, context.Canceled):
		case mustPanic:
			assert.ErrorIs(t, err, server.ErrQuery)
		default:
			assert.NoError(t, err)
			assert.True(t, ran)
			assert.GreaterOrEqual(t, seen, before, "a stale read")
		}
	}
	var readers sync.WaitGroup
	for reader := range uint64(crowd) {
		readers.Go(func() {
			for random := rand.New(rand.NewPCG(seed, reader)); !isDone(); {
				readOnce(random)
			}
		})
	}
	for !isDone() {
		_, err := m.Propose(ctx, leader, "word")
		assert.NoError(t, err)
		acknowledged.Add(1)
	}
	readers.Wait()
	require.NoError(t, m.Read(ctx, follower, func(map[string]int) {}), "this read runs after every earlier one")
	status, _ := follower.Server().GroupStatus(raft.DefaultGroup)
	require.EqualValues(t, panics.Load(), status.QueryPanics)
}

func TestBlockedReadKeepsNoOtherCallWaitingForItsBatch(t *testing.T) {
	t.Parallel()
	m := wordsModel()
	n := startReadyNode(t, m.New())
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	const earlyCalls = 2000
	var began, succeeded, cancelled atomic.Int64
	var blocked atomic.Int64 // the number of the call whose function blocks
	unblock := make(chan struct{})
	var readers sync.WaitGroup
	for range crowd {
		readers.Go(func() {
			for {
				err := m.Read(ctx, n, func(map[string]int) {
					if number := began.Add(1); number > earlyCalls && number%7 == 0 && isInBatch() {
						blocked.Store(number)
						<-unblock
					}
				})
				if err != nil {
					cancelled.Add(1)
					return
				}
				succeeded.Add(1)
			}
		})
	}
	earlierCallsReturned := func() bool { return succeeded.Load() == blocked.Load()-1 }
	assert.Eventually(t, earlierCallsReturned, time.Minute, time.Millisecond)
	cancel()
	laterCallsReturned := func() bool { return cancelled.Load() == crowd-1 }
	assert.Eventually(t, laterCallsReturned, time.Minute, time.Millisecond)
	close(unblock)
	readers.Wait()
	require.Equal(t, blocked.Load(), began.Load(), "no function runs after its call")
}

func TestEachOfManyReadsRetriesByItselfWithoutALeader(t *testing.T) {
	t.Parallel()
	m := wordsModel()
	members := []oarlock.Member{{ID: 1, Address: freeAddress(t)}, {ID: 2, Address: freeAddress(t)}}
	var nodes []*oarlock.Node
	for _, member := range members {
		n, err := oarlock.Create(testOptions(t, t.TempDir(), member.ID, member.Address, m.New()), members...)
		require.NoError(t, err)
		closeAtCleanup(t, n)
		nodes = append(nodes, n)
	}
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	require.NoError(t, nodes[0].WaitReady(ctx))
	require.NoError(t, nodes[1].Close())
	counted := func() uint64 {
		status, _ := nodes[0].Server().GroupStatus(raft.DefaultGroup)
		return status.Reads.Linearizable
	}
	const calls = 10 * crowd
	before := counted()
	var readers sync.WaitGroup
	for range calls {
		readers.Go(func() { assert.ErrorIs(t, m.Read(ctx, nodes[0], func(map[string]int) {}), context.Canceled) })
	}
	// A batch that retried for its calls would count only one read every second.
	assert.Eventually(t, func() bool { return counted()-before >= calls }, 20*time.Second, 10*time.Millisecond)
	cancel()
	readers.Wait()
}

// queryCounter wraps a machine, as an application does for its metrics.
type queryCounter struct {
	oarlock.StateMachine
	queries atomic.Int64
}

func (c *queryCounter) Query(query []byte) ([]byte, error) {
	c.queries.Add(1)
	return c.StateMachine.Query(query)
}

func TestEachOfManySimultaneousReadsIsCounted(t *testing.T) {
	t.Parallel()
	const callsEach = 20
	ctx, m := testcluster.Context(t), wordsModel()
	readAll := func(n *oarlock.Node) uint64 {
		before, _ := n.Server().GroupStatus(raft.DefaultGroup)
		var readers sync.WaitGroup
		for range crowd {
			readers.Go(func() {
				for range callsEach {
					assert.NoError(t, m.Read(ctx, n, func(map[string]int) {}))
				}
			})
		}
		readers.Wait()
		after, _ := n.Server().GroupStatus(raft.DefaultGroup)
		return after.Reads.Linearizable - before.Reads.Linearizable
	}
	counted := readAll(startReadyNode(t, m.New()))
	require.GreaterOrEqual(t, counted, uint64(crowd*callsEach))
	require.Less(t, counted, uint64(crowd*(callsEach+1)), "only the node's own reads and failed batches count too")

	wrapper := &queryCounter{StateMachine: m.New()}
	readAll(startReadyNode(t, wrapper))
	require.EqualValues(t, crowd*callsEach, wrapper.queries.Load(), "a wrapper sees a query for each call")
}

func TestNilFunctionFailsAmongManySimultaneousReads(t *testing.T) {
	t.Parallel()
	ctx, m := testcluster.Context(t), wordsModel()
	n := startReadyNode(t, m.New())
	var failedBesideBatch atomic.Int64
	var readers sync.WaitGroup
	for range crowd {
		readers.Go(func() {
			for failedBesideBatch.Load() < crowd && !t.Failed() {
				wasBatched := false
				assert.NoError(t, m.Read(ctx, n, func(map[string]int) { wasBatched = isInBatch() }))
				if wasBatched {
					assert.ErrorIs(t, m.Read(ctx, n, nil), server.ErrQuery)
					failedBesideBatch.Add(1)
				}
			}
		})
	}
	readers.Wait()
}
