package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestOnlyMembersOfTheOwnClusterUseAnID(t *testing.T) {
	members := func(ids ...raft.ServerID) (all []raft.Member) {
		for _, id := range ids {
			all = append(all, raft.Member{ID: id, Store: raft.StoreID{byte(id)}})
		}
		return all
	}
	var used UsedIDs
	used.note(raft.Membership{Voters: members(1, 9)}, 1, raft.StoreID{100})
	require.Empty(t, used.Get("ours"), "the members of a restored backup must be able to join")

	used.note(raft.Membership{Voters: members(1, 4), Learners: members(2), WantedVoters: members(1, 4, 5)}, 1, raft.StoreID{1})
	used.note(raft.Membership{Voters: members(1)}, 1, raft.StoreID{1})
	require.Equal(t, []raft.ServerID{2, 4}, used.Get("ours"), "the addition of server 5 was aborted")

	used.SetEarlier("ours", []raft.ServerID{3, 4})
	require.Equal(t, []raft.ServerID{2, 3, 4}, used.Get("ours"))
	require.Equal(t, []raft.ServerID{2, 4}, used.Get("a later cluster in the same directory"))
	require.Empty(t, used.Get(""))
}
