package oarlock_test

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

const testTimeout = testcluster.Timeout

func wordsModel() *oarlock.Model[map[string]int, string, int] {
	return oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
		counts[word]++
		return counts[word], nil
	})
}

var freeAddress = testcluster.Address

func testOptions(t testing.TB, dir string, id oarlock.ServerID, address string, machine oarlock.StateMachine) oarlock.Options {
	return oarlock.Options{
		Cluster: t.Name(), ID: id, Dir: filepath.Join(dir, strconv.Itoa(int(id))), Address: address, Machine: machine,
		Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"log.memtable_bytes": "1 MiB"},
	}
}

func clusterOptions(t *testing.T, c *testcluster.Cluster[*oarlock.Node], id oarlock.ServerID, machine oarlock.StateMachine) oarlock.Options {
	o := testOptions(t, "", id, c.Address(id), machine)
	o.Dir = c.Dir(id)
	return o
}

func closeAtCleanup(t *testing.T, n *oarlock.Node) {
	t.Cleanup(func() { require.NoError(t, n.Close()) })
}

// awaitLeader waits until a node knows a leader other than the given server, and returns its id.
func awaitLeader(ctx context.Context, t *testing.T, n *oarlock.Node, but oarlock.ServerID) oarlock.ServerID {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	for s := range n.Watch(ctx) {
		if s.Leader != 0 && s.Leader != but {
			return s.Leader
		}
	}
	require.Fail(t, "nobody leads")
	return 0
}

func TestEveryNodeAcceptsCommandsAfterTheLeaderStops(t *testing.T) {
	ctx := testcluster.Context(t)
	c, m := testcluster.New[*oarlock.Node](t), wordsModel()
	for _, member := range c.Members(3) {
		c.Add(member.ID)(oarlock.Create(clusterOptions(t, c, member.ID, m.New()), c.Members(3)...))
	}
	nodes, count := c.Nodes, 0
	for _, n := range nodes {
		count++
		got, err := m.Propose(ctx, n, "hello")
		require.NoError(t, err)
		require.Equal(t, count, got)
	}
	leader := awaitLeader(ctx, t, nodes[1], 0)
	require.NoError(t, nodes[leader].Close())
	require.ErrorIs(t, nodes[leader].Err(), oarlock.ErrClosed)
	_, err := m.Propose(ctx, nodes[leader], "hello")
	require.ErrorIs(t, err, oarlock.ErrClosed)
	require.True(t, oarlock.NotApplied(err))
	delete(nodes, leader)
	for _, n := range nodes {
		count++
		got, err := m.Propose(ctx, n, "hello")
		require.NoError(t, err)
		require.Equal(t, count, got)
	}
	again := c.Add(leader)(oarlock.Start(oarlock.Options{ID: leader, Dir: c.Dir(leader), Machine: m.New(), Logger: slog.New(slog.DiscardHandler)}))
	require.NoError(t, m.Read(ctx, again, func(counts map[string]int) { require.Equal(t, count, counts["hello"]) }))
}

func TestServersJoinAndLeaveInCode(t *testing.T) {
	ctx := testcluster.Context(t)
	dir, m := t.TempDir(), wordsModel()
	first := testOptions(t, dir, 1, freeAddress(t), m.New())
	one, err := oarlock.Create(first)
	require.NoError(t, err)
	closeAtCleanup(t, one)
	_, err = m.Propose(ctx, one, "hello")
	require.NoError(t, err)

	second := testOptions(t, dir, 2, freeAddress(t), m.New())
	two, err := oarlock.Join(ctx, second, first.Address)
	require.NoError(t, err)
	require.Len(t, one.Status().Members, 2)
	got, err := m.Propose(ctx, two, "hello")
	require.NoError(t, err)
	require.Equal(t, 2, got)
	require.NoError(t, two.Close())

	second.Machine = m.New()
	two, err = oarlock.Join(ctx, second, first.Address) // A program may call Join at every start.
	require.NoError(t, err)
	closeAtCleanup(t, two)
	require.NoError(t, m.Read(ctx, two, func(counts map[string]int) { require.Equal(t, 2, counts["hello"]) }))

	newDisk := testOptions(t, t.TempDir(), 2, freeAddress(t), m.New())
	_, err = oarlock.Join(ctx, newDisk, first.Address)
	require.ErrorIs(t, err, oarlock.ErrMemberExists)
	require.ErrorContains(t, err, "ReplaceDisk")

	require.NoError(t, two.Leave(ctx))
	require.NoError(t, m.Read(ctx, one, func(counts map[string]int) { require.Equal(t, 2, counts["hello"]) }))
	require.Len(t, one.Status().Members, 1)
}

func TestRestartNeverCreatesASecondCluster(t *testing.T) {
	m := wordsModel()
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), m.New())
	_, err := oarlock.Start(o)
	require.ErrorIs(t, err, oarlock.ErrNoStore)
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	require.NoError(t, n.Close())
	o.Machine = m.New()
	_, err = oarlock.Create(o)
	require.ErrorIs(t, err, oarlock.ErrStoreExists)
	o.Cluster = "another one"
	_, err = oarlock.Start(o)
	require.ErrorContains(t, err, "belongs to cluster")
}

func TestWhileLeaderRunsOnceInEachTerm(t *testing.T) {
	slowtest.Mark(t)
	ctx := testcluster.Context(t)
	m := wordsModel()
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), m.New())
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, n)
	began, ended := make(chan uint64), make(chan error, 1)
	go func() {
		ended <- n.WhileLeader(ctx, func(ctx context.Context, term uint64) error {
			began <- term
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	first := <-began
	require.NoError(t, n.Server().StepDown(ctx, 1))
	require.Greater(t, <-began, first, "it leads again, in another term")
	require.NoError(t, n.Close())
	require.ErrorIs(t, <-ended, oarlock.ErrClosed)
}

// The context ends at a random moment before or during the function. The oracle is a flag that the caller sets after
// Read has returned, and that the function must never see.
func TestReadFunctionNeverOutlivesItsCall(t *testing.T) {
	t.Parallel()
	m := wordsModel()
	n, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), m.New()))
	require.NoError(t, err)
	closeAtCleanup(t, n)
	require.NoError(t, n.WaitReady(t.Context()))
	var late atomic.Int64
	for i := range 500 {
		ctx, cancel := context.WithCancel(t.Context())
		if i%2 == 0 {
			go cancel()
		}
		var returned atomic.Bool
		err := m.Read(ctx, n, func(map[string]int) {
			cancel()
			for range 100 {
				runtime.Gosched()
			}
			if returned.Load() {
				late.Add(1)
			}
		})
		returned.Store(true)
		cancel()
		require.True(t, err == nil || errors.Is(err, context.Canceled), "%v", err)
	}
	require.Zero(t, late.Load())
}
