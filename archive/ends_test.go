package archive

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// checkLostEnds cuts a shard of each set at a random entry. If a restore then loses a write, it and Check must report that.
func (h *shardHistory) checkLostEnds() {
	intact := h.store.objects
	l, err := listAll(h.t.Context(), h.store)
	require.NoError(h.t, err)
	for _, set := range slices.Sorted(maps.Keys(h.sets)) {
		group := h.sets[set].Shard(h.random.IntN(2)).ChosenGroup()
		c, err := l.catalog(group, nil)
		require.NoError(h.t, err)
		end := c.fulls[0].last + raft.Index(h.random.Uint64N(uint64(c.end()-c.fulls[0].last)+1))
		h.store.objects = maps.Clone(intact)
		for _, o := range c.all {
			if o.last > end {
				delete(h.store.objects, groupPrefix(group)+o.name())
			}
		}
		var warning string
		values, _, err := h.restore(Point{Warn: func(message string) { warning = message }})
		require.NoError(h.t, err)
		if !maps.Equal(values, h.changes[len(h.changes)-1].values) {
			require.Contains(h.t, warning, set)
			info, err := Check(h.t.Context(), h.store)
			require.True(h.t, err != nil || info.Warning == warning)
		}
	}
	h.store.objects = intact
}

func TestCheckFailsForAShardThatHasLostItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newShardHistory(t, 1, 1)
		h.create("users")
		stop := h.archive(Options{})
		time.Sleep(5 * time.Second)
		h.write(8)
		time.Sleep(70 * time.Second)
		stop()
		group := h.sets["users"].Shard(1).ChosenGroup()
		h.loseTails(group, 1)
		_, err := Check(t.Context(), h.store)
		require.ErrorContains(t, err, `shard 1 of "users"`)
		require.ErrorContains(t, err, "were stored, and are missing")
		require.NotContains(t, err.Error(), "shard 0")

		stop = h.archive(Options{})
		time.Sleep(5 * time.Second)
		stop()
		info, err := Check(t.Context(), h.store)
		require.NoError(t, err)
		require.Empty(t, info.Warning)
	})
}

func TestCheckPassesWhileAnArchiverStartsOrHasALongInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, o := newShardHistory(t, 1, 1), Options{Interval: 5 * time.Second}
		h.create("users")
		check := func() string {
			info, err := Check(t.Context(), h.store)
			require.NoError(t, err)
			return info.Warning
		}
		stop := h.archive(o)
		time.Sleep(140 * time.Second)
		require.Empty(t, check())
		stop()
		time.Sleep(3 * time.Minute)
		h.store.with(func() { // This delays the shard's next archiver.
			for name := range h.store.objects {
				group, _ := splitName(name)
				h.store.cold[name] = group > shards.Group
			}
		})
		stop = h.archive(Options{})
		time.Sleep(10 * time.Second)
		stop()
		clear(h.store.cold)
		require.Contains(t, check(), `shard 0 of "users"`)
	})
}

func TestCheckFailsForAShardWithoutAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, h := t.Context(), newShardHistory(t, 1, 5)
		h.create("users")
		require.NoError(t, h.cluster.Settle(ctx))
		h.faulty = true
		stop := h.archive(Options{Interval: 300 * time.Millisecond})
		time.Sleep(5 * time.Second)
		state, err := shards.Load(ctx, h.cluster.Client().Group(shards.Group))
		require.NoError(t, err)
		for _, id := range state.Groups[0].Wanted {
			if !slices.Contains(state.Groups[1].Wanted, id) {
				require.NoError(t, h.cluster.Crash(id))
			}
		}
		time.Sleep(70 * time.Second)
		stop()
		_, err = Check(ctx, h.store)
		require.ErrorContains(t, err, "could not read or store its log")
	})
}
