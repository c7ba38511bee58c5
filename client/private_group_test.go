package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestClientFollowsTheLeaderAmongServersWithPrivateDefaultGroups(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		var all []raft.Member
		for _, r := range h.servers {
			all = append(all, raft.Member{ID: r.id, Address: memnet.Address(r.id)})
		}
		for _, r := range h.servers {
			machine := &countingMachine{counts: map[string]int{}}
			require.NoError(t, r.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: machine, Founders: all}))
		}
		time.Sleep(5 * time.Second)
		c := h.client(client.Options{Group: 2})
		require.NoError(t, proposeWithin(time.Minute, c, "before"))
		status, _ := h.servers[0].server.GroupStatus(2)
		require.NoError(t, h.client(client.Options{Group: 2}).TransferLeadership(t.Context(), status.Leader%3+1))
		require.NoError(t, proposeWithin(time.Minute, c, "after"))
	}, func(h *testCluster) { h.privateDefaultGroups = true })
}
