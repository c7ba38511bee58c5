package archive

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// checkLostEnds cuts a shard of each set at a random entry. A restore and Check must report that.
func (h *shardHistory) checkLostEnds() {
	for _, set := range slices.Sorted(maps.Keys(h.sets)) {
		n := h.random.IntN(2)
		h.withLostEnd(h.sets[set].Shard(n).ChosenGroup(), Point{}, func(warning string) {
			require.Contains(h.t, warning, fmt.Sprintf("shard %d of %q", n, set))
			if info, err := Check(h.t.Context(), h.store); err != nil {
				require.ErrorContains(h.t, err, warning)
			} else {
				require.Equal(h.t, warning, info.Warning)
			}
		})
	}
}

// withLostEnd calls check with the warning of a restore, while at least one of a group's last entries is lost.
func (h *shardHistory) withLostEnd(group raft.GroupID, at Point, check func(warning string)) {
	intact := h.store.objects
	defer func() { h.store.objects = intact }()
	l, err := listAll(h.t.Context(), h.store)
	require.NoError(h.t, err)
	c, err := l.catalog(group, nil)
	require.NoError(h.t, err)
	require.Less(h.t, c.fulls[0].last, c.end(), "the shard needs a write after its first full backup")
	end := c.fulls[0].last + raft.Index(h.random.Uint64N(uint64(c.end()-c.fulls[0].last)))
	h.store.objects = maps.Clone(intact)
	for _, o := range c.all {
		if o.last > end {
			delete(h.store.objects, groupPrefix(group)+o.name())
		}
	}
	_, _, err = h.restore(at)
	require.ErrorIs(h.t, err, ErrEndsEarly)
	var warning string
	at.Partial = true
	at.Warn = func(message string) { warning = strings.TrimPrefix(message, ErrEndsEarly.Error()+": ") }
	_, _, err = h.restore(at)
	require.NoError(h.t, err)
	require.Contains(h.t, warning, "were stored, and are missing")
	check(warning)
}

func TestCheckFailsForAShardThatHasLostItsEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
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
	bubble.Test(t, func(t *testing.T) {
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
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, h := t.Context(), newShardHistory(t, 1, 5)
		h.create("users")
		require.NoError(t, h.cluster.Settle(ctx))
		h.faulty = true
		stop := h.archive(Options{Interval: 300 * time.Millisecond})
		h.writeEverywhere()
		time.Sleep(time.Second)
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

		for _, reason := range []string{"could not read or store its log", "were stored, and are missing"} {
			stop = h.archive(Options{Interval: 300 * time.Millisecond})
			time.Sleep(15 * time.Second)
			stop()
			_, err = Check(ctx, h.store)
			require.ErrorContains(t, err, reason, "a restart must not hide the fault")
			h.loseTails(state.Groups[0].ID, 1)
		}
	})
}

func TestOnlyAGroupThatMustWorkAndDoesNotWaitIsStalled(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const additional, waiting, failing = 2, shards.Group + 1, shards.Group + 2
		p := &progress{interval: time.Second, groups: map[raft.GroupID]groupProgress{}}
		for _, group := range []raft.GroupID{raft.DefaultGroup, additional, waiting, failing} {
			p.note(group, 7)
		}
		p.noteWait(waiting)
		p.noteWait(failing)
		for range 130 {
			time.Sleep(time.Second)
			p.noteFailure(failing)
			p.note(shards.Group, 1)
		}
		require.Equal(t, []uint64{uint64(raft.DefaultGroup), uint64(failing)}, p.endsFor(shards.Group).Stalled)
	})
}
