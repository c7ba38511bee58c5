package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// shardOnThreeServers returns an empty change of a cluster whose servers 1 to 3 run one shard.
func shardOnThreeServers() (removal, *catalog.Record) {
	shard := &catalog.Record{Phase: catalog.Active, Wanted: []raft.ServerID{1, 2, 3}}
	v := removal{state: &catalog.State{Groups: []*catalog.Record{shard}}, running: map[raft.ServerID]bool{}}
	for _, id := range shard.Wanted {
		store := catalog.Store{Server: id}
		v.state.Servers, shard.Members, v.running[id] = append(v.state.Servers, catalog.Server{Store: store}), append(shard.Members, store), true
	}
	return v, shard
}

func TestReplacementWaitsOnlyForAShardsLastReplica(t *testing.T) {
	v, _ := shardOnThreeServers()
	v.replaced = []raft.ServerID{1, 2}
	require.NoError(t, v.delayReplacement())
	v.removed = []raft.ServerID{3}
	require.ErrorIs(t, v.delayReplacement(), wire.ErrBusy)
	v.running[1], v.running[2] = false, false
	require.NoError(t, v.delayReplacement(), "the shard has already stopped")
}
