package placement_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

func TestForecastEndsWithEvenServersAndNothingLeftToPlan(t *testing.T) {
	for seed := range uint64(40) {
		random, state := rand.New(rand.NewPCG(seed, 0)), new(catalog.State)
		do := func(c catalog.Command) {
			var err error
			state, err = state.After(c)
			require.NoError(t, err, "seed %d", seed)
		}
		var members []catalog.Server
		grow := func(n int) {
			for range n {
				id := len(members) + 1
				members = append(members, catalog.Server{Store: catalog.Store{Server: raft.ServerID(id), ID: raft.StoreID{byte(id)}}})
				do(catalog.Command{
					Servers:  &catalog.Servers{Index: raft.Index(id), Members: members},
					Register: &catalog.Register{Store: members[id-1].Store, Kinds: []string{"kv"}},
				})
			}
		}
		grow(3 + random.IntN(3))
		shards := 0
		for set := range 1 + random.IntN(3) {
			count := 1 + random.IntN(40)
			do(catalog.Command{Create: &catalog.Create{Name: fmt.Sprint("set", set), Kind: "kv", Count: count, Replicas: 3}})
			shards += count
		}
		state = placement.Forecast(state)
		grow(1 + random.IntN(4))
		drained := raft.ServerID(1 + random.IntN(3))
		do(catalog.Command{Drain: &catalog.Drain{Server: drained}})
		if random.IntN(2) == 0 {
			do(catalog.Command{Reach: &catalog.Reach{Down: []raft.ServerID{drained}}})
		}

		final, replicas := placement.Forecast(state), map[raft.ServerID]int{}
		require.Empty(t, placement.Plan(final, placement.MovesMax), "seed %d", seed)
		for _, r := range final.Groups {
			require.False(t, final.IsMoving(r) || len(placement.ReachableLeavers(final, r)) > 0, "seed %d: %+v", seed, r)
			for _, m := range r.Members {
				replicas[m.Server]++
			}
		}
		require.Zero(t, replicas[drained], "seed %d", seed)
		counts := slices.Collect(maps.Values(replicas))
		require.Len(t, counts, min(3*shards, len(members)-1), "seed %d", seed)
		require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1, "seed %d: %v", seed, replicas)
	}
}
