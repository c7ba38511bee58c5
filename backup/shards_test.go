package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestSetReplacesAFileWithoutAShardOnlyIfTheCatalogExplainsThat(t *testing.T) {
	const catalog, first, second = wire.CatalogGroup, wire.CatalogGroup + 1, wire.CatalogGroup + 2
	set := func(last raft.Index, shards []ShardSet, groups ...raft.GroupID) (info Info) {
		for _, group := range append([]raft.GroupID{1, catalog}, groups...) {
			info.Parts = append(info.Parts, Info{Snapshot: raft.SnapshotMeta{Group: group}, Last: last})
		}
		info.Catalog, info.Shards = true, shards
		return info
	}
	users := func(id, group raft.GroupID) []ShardSet {
		return []ShardSet{{ID: id, Name: "users", Groups: []raft.GroupID{group}}}
	}
	old := set(5, users(first, first), first)
	for name, c := range map[string]struct {
		next     Info
		replaces bool
	}{
		"the set was deleted":                  {set(6, nil), true},
		"the set was created again":            {set(6, users(second, second), second), true},
		"the shard was recovered":              {set(6, users(first, second), second), true},
		"the shard is missing":                 {set(6, users(first, first)), false},
		"the recovered shard is missing":       {set(6, users(first, second)), false},
		"the catalog is from before the set":   {set(4, nil), false},
		"the backup has no list of shard sets": {Info{Parts: set(6, nil).Parts}, false},
	} {
		if err := checkOlder("file", old, c.next); c.replaces {
			require.NoError(t, err, name)
		} else {
			require.ErrorIs(t, err, ErrExists, name)
		}
	}
}
