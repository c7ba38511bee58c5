package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

func TestSuccessorKeepsTheZoneOnlyIfItReplacesAServer(t *testing.T) {
	state := new(catalog.State)
	for i, zone := range []string{"a", "a", "a", "b", "a"} {
		state.Servers = append(state.Servers, catalog.Server{
			Store: catalog.Store{Server: raft.ServerID(i + 1)}, Zone: zone, Voter: i < 3, Registered: true, Kinds: []string{catalog.FollowVoters},
		})
	}
	require.Equal(t, raft.ServerID(5), successorOf(state, 1))
	require.Equal(t, raft.ServerID(4), successorOf(state, 0))
}
