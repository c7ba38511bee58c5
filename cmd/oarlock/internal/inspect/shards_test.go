package inspect

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// While all servers run, every problem is a false alarm. After crashes, the members of each shard say what must be shown.
func TestStatusReportsExactlyTheShardsThatHaveLostServers(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	bubble.Test(t, func(t *testing.T) { judgeRandomShards(t, seed) })
}

func judgeRandomShards(t *testing.T, seed uint64) {
	const timeout = 600 * time.Millisecond
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	random := rand.New(rand.NewPCG(seed, 0))
	c := servertest.Start(t, servertest.Options{
		Servers: 5, Seed: seed, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
		Kinds: func(raft.ServerID) map[string]statemachine.Kind {
			return map[string]statemachine.Kind{"kv": {New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}}
		},
	})
	require.NoError(t, c.Network().SetFaults(memnet.Faults{DelayMax: 20 * time.Millisecond}))
	ask := func() (answers []Answer) {
		for _, id := range c.IDs() {
			time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
			a := Answer{ID: id, Address: memnet.Address(id)}
			a.Status, a.Err = c.Client().ServerStatus(ctx, a.Address)
			answers = append(answers, a)
		}
		return answers
	}
	load := func([]Answer) (*catalog.State, error) { return health.Catalog(c.Server(1)), nil }
	observe := func() *Shards { view, _ := observeShards(ask(), ask, load, timeout); return view }
	_, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 8})
	require.NoError(t, err)
	require.NoError(t, c.Settle(ctx))
	var work sync.WaitGroup
	for step := range 8 {
		commands := []catalog.Command{
			{Drain: &catalog.Drain{Server: raft.ServerID(1 + random.IntN(5)), Cancel: random.IntN(3) == 0}},
			{Create: &catalog.Create{Name: fmt.Sprint("set", step), Kind: "kv", Count: 2, Replicas: 3}},
		}
		if set := health.Catalog(c.Server(1)).Sets[0]; set.Name != "users" {
			commands = append(commands, catalog.Command{Delete: &catalog.Delete{Name: set.Name, ID: set.ID}})
		}
		command, delay := commands[random.IntN(len(commands))], time.Duration(random.IntN(50))*time.Millisecond
		work.Go(func() {
			time.Sleep(delay)
			if err := catalog.Do(ctx, c.Client().Group(catalog.Group), command); err != nil && !errors.Is(err, catalog.ErrPlacement) && !errors.Is(err, catalog.ErrNoSet) {
				t.Error(err)
			}
		})
		view := observe()
		require.Empty(t, view.Problems)
		require.Zero(t, view.verdict.Counts.Degraded)
		require.NoError(t, view.check())
	}
	work.Wait()
	require.NoError(t, c.Settle(ctx))
	state := health.Catalog(c.Server(1))
	time.Sleep(10 * timeout)
	for _, only := range ask() { // The other servers are hidden, as with TLS and an old configuration file.
		view := judgeShards(nil, state, []Answer{only}, timeout)
		require.Empty(t, view.Problems)
		require.Zero(t, view.verdict.Counts.Degraded+view.verdict.Counts.Stopped)
		require.NotZero(t, view.verdict.Counts.Unknown)
		require.NoError(t, view.check())
	}
	for crashed, at := range random.Perm(4)[:3] {
		require.NoError(t, c.Crash(raft.ServerID(2+at)))
		time.Sleep(10 * timeout)
		var stopped, degraded int
		var leaderless []string
		for _, r := range state.Groups {
			switch up := slices.DeleteFunc(slices.Clone(r.Members), func(m catalog.Store) bool { return c.Server(m.Server) == nil }); {
			case len(up) < 2:
				stopped, leaderless = stopped+1, append(leaderless, fmt.Sprintf("%s/%d", r.Set, r.Shard))
			case len(up) < 3:
				degraded++
			}
		}
		want := []int{len(state.Groups), stopped, 0, degraded, 0}
		if crashed == 2 { // Without a leader of group 1, nobody knows that the silent servers are down.
			want[1], want[2] = 0, stopped
		}
		view := observe()
		got := view.verdict.Counts
		require.Equal(t, want, []int{got.Active, got.Stopped, got.Unreached, got.Degraded, got.Unknown})
		require.ElementsMatch(t, leaderless, view.leaderless)
		require.Equal(t, len(leaderless) > 0 || view.CatalogLeader == 0, view.check() != nil)
	}
}

func TestShardThatMovesAwayFromADeadServerIsDegraded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{
			Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Kinds: func(raft.ServerID) map[string]statemachine.Kind {
				return map[string]statemachine.Kind{"kv": {New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}}
			},
		})
		_, err := c.Client().CreateShards(t.Context(), "users", client.ShardOptions{Kind: "kv", Count: 1})
		require.NoError(t, err)
		require.NoError(t, c.Settle(t.Context()))
		require.NoError(t, c.Crash(3))
		time.Sleep(time.Minute)
		answers := []Answer{{ID: 1}, {ID: 2}}
		for i, a := range answers {
			answers[i].Status, answers[i].Err = c.Client().ServerStatus(t.Context(), memnet.Address(a.ID))
		}
		state, err := catalog.Load(t.Context(), c.Client().Group(catalog.Group), client.Consistency{})
		require.NoError(t, err)
		state.Groups[0].Wanted = []raft.ServerID{1, 2}
		set := judgeShards(nil, state, answers, time.Second).Sets[0]
		require.Equal(t, []int{1, 1}, []int{set.Moving, set.Degraded})
	})
}
