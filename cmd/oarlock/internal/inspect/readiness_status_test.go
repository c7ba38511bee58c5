package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

func TestStatusesProveAGroupReadyOnlyIfNothingIsAmiss(t *testing.T) {
	store := func(id byte) raft.StoreID { return raft.StoreID{id} }
	servers := func(ids ...raft.ServerID) requiredServers {
		return func(raft.GroupID) []raft.ServerID { return ids }
	}
	healthy := func() replicaStates {
		var m raft.Membership
		var progress []client.Progress
		for id := byte(1); id <= 3; id++ {
			m.Voters = append(m.Voters, raft.Member{ID: raft.ServerID(id), Store: store(id)})
			progress = append(progress, client.Progress{ID: raft.ServerID(id), Store: store(id)})
		}
		states := make(replicaStates)
		for _, v := range m.Voters {
			states[v.Store] = map[raft.GroupID]*client.GroupStatus{7: {
				Role: "follower", Term: 2, Leader: 1, Next: 10, Commit: 9, Applied: 9, Born: true, Membership: raft.MembershipAt{Membership: m},
			}}
		}
		states[store(1)][7].Role, states[store(1)][7].Progress = "leader", progress[1:]
		return states
	}
	require.Len(t, judgeReady(healthy(), healthy(), servers(), time.Second)[7], 3)
	for name, spoil := range map[string]func(replicaStates){
		"behind":        func(s replicaStates) { s[store(3)][7].Applied = 8 },
		"not open":      func(s replicaStates) { delete(s[store(3)], 7) },
		"another store": func(s replicaStates) { s[store(4)], s[store(3)] = s[store(3)], nil },
		"stopped":       func(s replicaStates) { s[store(3)][7].Fenced = "panic" },
		"quarantined":   func(s replicaStates) { s[store(3)][7].Checks.Quarantined = true },
		"another term":  func(s replicaStates) { s[store(3)][7].Term = 3 },
		"silent":        func(s replicaStates) { s[store(1)][7].Progress[1].Silent = time.Second },
	} {
		later := healthy()
		spoil(later)
		require.Empty(t, judgeReady(healthy(), later, servers(3), time.Second), name)
		require.Len(t, judgeReady(healthy(), later, servers(2), time.Second)[7], 1, name)
		delete(later, store(2))
		require.Empty(t, judgeReady(healthy(), later, servers(1), time.Second), "%s, and no majority", name)
	}
}
