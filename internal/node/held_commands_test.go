package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
)

func TestRestoredShardNeedsAMajorityOfItsPossibleReplicas(t *testing.T) {
	const shard = catalog.Group + 1
	// Each letter is a listed voter: it has the (k)ind, (l)acks it, is (u)nregistered, (d)own, or (a)bsent from the cluster.
	for _, one := range []struct {
		servers          string
		replicas, needed int
	}{
		{"k", 3, 1},
		{"kk", 3, 2},
		{"kkk", 1, 1},
		{"kkk", 5, 2},
		{"kkkkk", 3, 2},
		{"kkkkk", 5, 3},
		{"kll", 3, 1},
		{"klu", 3, 2},
		{"kld", 3, 2},
		{"kla", 3, 2},
	} {
		record := &catalog.Record{ID: shard, Phase: catalog.Active}
		state := &catalog.State{
			Sets: []*catalog.Set{{Kind: "words", Replicas: one.replicas, Groups: []raft.GroupID{shard}}}, Groups: []*catalog.Record{record},
		}
		var listed []raft.ServerID
		for i, letter := range one.servers {
			listed = append(listed, raft.ServerID(i+1))
			s := catalog.Server{Store: catalog.Store{Server: listed[i]}, Registered: letter != 'u', Down: letter == 'd'}
			if letter == 'k' || letter == 'd' {
				s.Kinds = []string{"words"}
			}
			if letter != 'a' {
				state.Servers = append(state.Servers, s)
			}
		}
		hold := datadir.Hold{Voters: 2}
		for voters := 1; voters <= one.needed; voters++ {
			record.Members = make([]catalog.Store, voters)
			due, all := dueShards(state, hold, listed)
			hold = hold.Without(due)
			require.Equal(t, voters == one.needed, all, "%+v", one)
			require.Equal(t, voters < one.needed, hold.Holds(shard), "%+v", one)
		}
		record.Members = record.Members[:1]
		_, all := dueShards(state, hold, listed)
		require.True(t, all, "a shard that shrinks stays released")
	}
}
