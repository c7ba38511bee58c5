package archive

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestEachDeletedSetOfANameIsExportedWithAllArchivedWrites(t *testing.T) {
	slowtest.Mark(t)
	for _, fullInterval := range []time.Duration{4 * time.Second, time.Hour} {
		bubble.Test(t, func(t *testing.T) {
			h := newShardHistory(t, 1, 3)
			h.create("users")
			stop := h.archive(Options{FullInterval: fullInterval})
			var replaced, lastDeleted raft.GroupID
			export := func(id raft.GroupID) (values shardValues, deleted raft.GroupID) {
				values, _, err := h.restore(Point{
					Set: "users", SetID: id, Deleted: func(id raft.GroupID, _ time.Time) { deleted = id },
					Replaced: func(id raft.GroupID, _ time.Time) { replaced = id },
					Warn:     func(message string) { t.Error(message) },
				})
				require.NoError(t, err)
				return values, deleted
			}
			written := map[raft.GroupID]shardValues{}
			for range 2 {
				time.Sleep(10 * time.Second)
				h.write(6)
				h.writeEverywhere()
				time.Sleep(2 * DefaultInterval)
				want := h.changes[len(h.changes)-1].values
				values, id := export(0)
				require.Equal(t, want, values)
				require.Zero(t, id, "a set of the newest state has precedence")
				require.Equal(t, lastDeleted, replaced)
				h.delete("users")
				time.Sleep(10 * time.Second)
				values, id = export(0)
				require.Equal(t, want, values)
				written[id], lastDeleted = want, id
				h.create("users")
			}
			time.Sleep(lagMax(DefaultInterval))
			stop()
			require.Len(t, written, 2)
			for id, want := range written {
				values, _ := export(id)
				require.Equal(t, want, values)
				h.withLostEnd(id, Point{Set: "users", SetID: id}, func(warning string) { require.Contains(t, warning, `shard 0 of "users"`) })
			}
			_, _, err := h.restore(Point{Set: "users", SetID: 7, Partial: true})
			require.ErrorIs(t, err, ErrUnreachable)
			_, info, err := h.restore(Point{Set: "unknown"})
			require.NoError(t, err)
			require.Nil(t, info.ShardSet("unknown"))
		})
	}
}

func TestGapInTheCatalogDoesNotBringAnOlderDeletedSetBack(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, h := t.Context(), newShardHistory(t, 1, 3)
		h.create("users")
		stop := h.archive(Options{FullInterval: 4 * time.Second})
		for _, step := range []func(string){h.delete, h.create, h.delete} {
			time.Sleep(10 * time.Second)
			step("users")
		}
		time.Sleep(20 * time.Second)
		stop()
		l, err := listAll(ctx, h.store)
		require.NoError(t, err)
		c, err := l.catalog(shards.Group, nil)
		require.NoError(t, err)
		c.fulls = c.fulls[1 : len(c.fulls)-1]
		require.NoError(t, deleteAll(ctx, l.storeOf(shards.Group), c))
		_, _, err = h.restore(Point{Set: "users"})
		require.ErrorContains(t, err, "may have belonged to the set")
	})
}

func TestSetThatWasDeletedWhileNoArchiverRanEndsEarly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := newShardHistory(t, 1, 1)
		h.create("users")
		stop := h.archive(Options{})
		h.writeEverywhere()
		stop()
		time.Sleep(2 * lagMax(DefaultInterval))
		h.delete("users")
		stop = h.archive(Options{})
		time.Sleep(20 * time.Second)
		stop()
		_, _, err := h.restore(Point{Set: "users"})
		require.ErrorIs(t, err, ErrEndsEarly)
		require.ErrorContains(t, err, `shard 1 of "users"`)
	})
}
